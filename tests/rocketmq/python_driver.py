"""The official Python client, driven by JSON lines; see drivers.py."""

import json
import os
import sys
import threading

import rocketmq
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.json_format import MessageToDict
from rocketmq.grpc_protocol import FilterType, TransactionResolution, definition_pb2, service_pb2
from rocketmq.v5.util import Misc

# The client would otherwise learn its own address from the route to a public host.
Misc._Misc__LOCAL_IP = "127.0.0.1"
PRINTING = threading.Lock()


def say(**line):
    with PRINTING:
        print(json.dumps(line), flush=True)


def shown(message):
    return {
        "id": message.message_id,
        "topic": message.topic,
        "body": message.body.decode(),
        "tag": message.tag or "",
        "keys": sorted(message.keys),
        "properties": message.properties,
        "group": message.message_group or "",
        "attempt": message.delivery_attempt,
    }


class Checker(rocketmq.TransactionChecker):
    def __init__(self, survivor):
        self._survivor = survivor

    def check(self, message):
        say(checked=shown(message))
        if self._survivor or message.body.startswith(b"commit"):
            return TransactionResolution.COMMIT
        if message.body.startswith(b"rollback"):
            return TransactionResolution.ROLLBACK
        return TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED


class Listener(rocketmq.MessageListener):
    def consume(self, message):
        say(pushed=shown(message))
        return rocketmq.ConsumeResult.FAILURE if message.body.startswith(b"fail") else rocketmq.ConsumeResult.SUCCESS


class Operations:
    def __init__(self, endpoints, tls, namespace, key_id, secret, ca="", timeout_s=30):
        if ca:
            os.environ["GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"] = ca
        credentials = rocketmq.Credentials(key_id, secret)
        self._configuration = rocketmq.ClientConfiguration(endpoints, credentials, namespace, request_timeout=timeout_s)
        self._tls = tls
        self._consumers, self._received, self._transactions = {}, {}, {}

    def producer(self, topics):
        self._producer = rocketmq.Producer(self._configuration, topics, Checker(False), self._tls)
        self._producer.startup()

    def survivor(self, topics):
        self._survivor = rocketmq.Producer(self._configuration, topics, Checker(True), self._tls)
        self._survivor.startup()

    def send(self, topic, body, tag="", keys=(), properties=(), group="", delivery_ms=0, priority=0, half=False):
        message = rocketmq.Message()
        message.topic, message.body = topic, body.encode()
        optional = {"tag": tag, "message_group": group, "delivery_timestamp": delivery_ms // 1000, "priority": priority}
        for name, value in [*optional.items(), *(("keys", key) for key in keys)]:
            if value:
                setattr(message, name, value)
        for name, value in dict(properties).items():
            message.add_property(name, value)
        transaction = self._producer.begin_transaction() if half else None
        receipt = self._producer.send(message, transaction)
        self._transactions[receipt.message_id] = transaction
        return {"id": receipt.message_id, "handle": receipt.recall_handle}

    def commit(self, message):
        self._transactions[message].commit()

    def rollback(self, message):
        self._transactions[message].rollback()

    def recall(self, topic, handle):
        return self._producer.recall_message(topic, handle)

    def subscribe(self, group, topic, expression="*", sql=False, push=False):
        subscription = {topic: rocketmq.FilterExpression(expression, FilterType.SQL if sql else FilterType.TAG)}
        if push:
            consumer = rocketmq.PushConsumer(self._configuration, group, Listener(), subscription, tls_enable=self._tls)
        else:
            consumer = rocketmq.SimpleConsumer(self._configuration, group, subscription, 5, tls_enable=self._tls)
        consumer.startup()
        self._consumers[group] = consumer

    def receive(self, group, count):
        found = self._consumers[group].receive(count, 600)
        self._received |= {(group, each.message_id): each for each in found}
        return [*map(shown, found)]

    def ack(self, group, message):
        self._consumers[group].ack(self._received[group, message])

    def invisible(self, group, message, seconds):
        self._consumers[group].change_invisible_duration(self._received[group, message], seconds)

    def close(self, group):
        self._consumers.pop(group).shutdown()

    def flush(self):
        sys.stdout.flush()

    def schema(self):
        files = (definition_pb2.DESCRIPTOR, service_pb2.DESCRIPTOR)
        return [MessageToDict(FileDescriptorProto.FromString(each.serialized_pb)) for each in files]


def main():
    operations = Operations(**json.loads(sys.argv[1]))
    for line in sys.stdin:
        command = json.loads(line)
        try:
            say(reply=getattr(operations, command.pop("operation"))(**command))
        except Exception as error:  # noqa: BLE001 - the test gets it
            say(error=f"{type(error).__name__}: {error}")


if __name__ == "__main__":
    main()
