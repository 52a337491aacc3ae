"""The scenarios for a link that is slow and healthy, which a client must not mistake for silence."""

import secrets
import time

from tests.conformance.network.machines import limit_uplink, uplink_bytes
from tests.conformance.network.silent_nodes import site_of
from tests.conformance.rig import Rig, expect, scenario

TOTAL_BYTES = 1_000_000
WIRE_BYTES_MAX = 1.2 * TOTAL_BYTES
"""Allows for the headers of TCP and TLS, and for the client's other calls."""


@scenario("node-failures-and-network-partitions")
def a_large_message_crosses_a_thin_uplink_once(rig: Rig) -> str:
    return send_at_once(rig, count=1, rate="1mbit")


@scenario("node-failures-and-network-partitions")
def many_small_messages_cross_a_thin_uplink_once(rig: Rig) -> str:
    """Each is quick to send, but waits behind the others for longer than the default timeout."""
    return send_at_once(rig, count=200, rate="512kbit", timeout_ms=50_000)


def send_at_once(rig: Rig, count: int, rate: str, **settings: object) -> str:
    size = TOTAL_BYTES // count
    texts = [secrets.token_urlsafe(size)[:size] for _ in range(count)]
    with site_of(rig) as site:
        leader = site.nodes[0]
        site.lead_all(leader)
        site.start(node=leader.client_address, **settings)
        site.load.run_each_key()
        limit_uplink(leader, rate)
        began_s = time.monotonic()
        sends = [rig.program.call("send", topic=rig.broker.outgoing, key=text[:8], text=text) for text in texts]
        for send in sends:
            expect("the error of a send", send.error(), "")
        send_s = time.monotonic() - began_s
        moved = uplink_bytes(leader)
        assert moved <= WIRE_BYTES_MAX, f"the client has sent {moved:,} bytes for bodies of {TOTAL_BYTES:,}"
        bodies = [message.body.decode() for message in rig.broker.stored(rig.broker.outgoing)]
        assert sorted(bodies) == sorted(texts), "the topic does not hold exactly those messages"
        return f"send {send_s:.1f} s, {moved:,} bytes"
