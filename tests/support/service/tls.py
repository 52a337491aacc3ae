"""Calls a node with a client certificate, and reads certificates for revocation."""

import time

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tallymq.proto import messaging_pb2, messaging_pb2_grpc
from tests.support.service.running import SECONDS

HOUR_AGO_MS = int(time.time() * 1_000) - 3_600_000


async def route(address, client):
    """Call Route on a new connection."""
    credentials = grpc.ssl_channel_credentials(*(at.read_bytes() for at in (client.ca, client.key, client.certificate)))
    async with grpc.aio.secure_channel(str(address), credentials, [("grpc.use_local_subchannel_pool", 1)]) as channel:
        return await messaging_pb2_grpc.MessagingStub(channel).Route(messaging_pb2.RouteRequest(), timeout=SECONDS)


def der_of(files):
    return x509.load_pem_x509_certificate(files.certificate.read_bytes()).public_bytes(Encoding.DER)
