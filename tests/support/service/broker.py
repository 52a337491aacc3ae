"""Calls a node's `Broker` without a front."""

import asyncio

from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.broker_logic.model import ConsumerOptions, EncodedBatch, HalfFrame
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tests.support.service.running import bodies

OPTIONS = ConsumerOptions("readers", "orders", consumer=1)


def batches(body):
    record = Record(body=body)
    return [EncodedBatch("orders", RecordBatch(records=[record]).SerializeToString(), [record.ByteSize()])]


class QueueSink:
    def __init__(self):
        self.queue = asyncio.Queue()

    def put(self, deliveries):
        for each in deliveries:
            self.queue.put_nowait(each)

    def unwritten(self):
        return []

    def blocked_s(self):
        return None


def prepare(node, principal, count=1):
    records = pb.RecordBatch(records=bodies(*"x" * count))
    encoded = EncodedBatch("acme/t", records.SerializeToString(), [each.ByteSize() for each in records.records], 0, 1)
    return node.node.parts.broker.prepare(principal, HalfFrame([encoded], "acme/bank"))
