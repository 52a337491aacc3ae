"""Builds a node's side of MQTT."""

from tallymq.service.features.interface import Loops, Node
from tallymq.service.features.mqtt.admin import MqttAdmin
from tallymq.service.features.mqtt.keeper import MqttKeeper
from tallymq.service.features.mqtt.operations import OPERATIONS
from tallymq.service.features.mqtt.store import MqttStore


def build(node: Node) -> Loops:
    """Serve the store and its administration, and return the keeper."""
    store = node.broker.dispatcher.add(MqttStore(node.cluster, node.authorizer, node.core.draining), OPERATIONS)
    node.broker.dispatcher.add(MqttAdmin(node.cluster, store), OPERATIONS)
    return MqttKeeper(node.cluster, store, node.core)
