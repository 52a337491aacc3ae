"""Builds a node's side of MQTT."""

from tallymq.service.features.interface import Loops, Node
from tallymq.service.features.mqtt import catch_all_of
from tallymq.service.features.mqtt.admin import MqttAdmin
from tallymq.service.features.mqtt.keeper import MqttKeeper
from tallymq.service.features.mqtt.operations import OPERATIONS
from tallymq.service.features.mqtt.store import MqttStore


def build(node: Node) -> Loops:
    """Serve the store and its administration, and return the keeper."""
    refused_names = node.core.clients.refused_names
    store = MqttStore(node.cluster, node.authorizer, node.core.draining, catch_all_of(node.settings), refused_names)
    node.broker.dispatcher.add(store, OPERATIONS)
    node.broker.dispatcher.add(MqttAdmin(node.cluster, store), OPERATIONS)
    return MqttKeeper(node.cluster, store, node.core)
