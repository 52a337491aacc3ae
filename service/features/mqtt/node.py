"""Builds a node's side of MQTT."""

from tallymq.service.features.interface import Loops, Node
from tallymq.service.features.mqtt.keeper import MqttKeeper


def build(node: Node) -> Loops:
    """Serve the store, and return its keeper."""
    return MqttKeeper(node.cluster, node.broker.mqtt, node.core)
