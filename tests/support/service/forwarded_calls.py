"""The signatures of all calls that nodes and gateways forward to each other."""

from tallymq.service.bootstrap import peer_setups, renewal, signing
from tallymq.service.controllers import access
from tallymq.service.controllers import quotas as exchange
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.gateway import directory, sessions
from tests.support.operations import BY_NAME

SIGNATURES = {name: signature_of(row.handler) for name, row in BY_NAME.items()} | {
    access.METHOD: access.SIGNATURE,
    renewal.METHOD: renewal.RENEW,
    signing.METHOD: signing.ANNOUNCE,
    peer_setups.METHOD: peer_setups.DESCRIBE,
    directory.METHOD: directory.POLL,
    exchange.METHOD: exchange.SIGNATURE,
    sessions.HOLD: sessions.HOLD_SIGNATURE,
    sessions.ANSWER: sessions.ANSWER_SIGNATURE,
    sessions.DISMISS: sessions.DISMISS_SIGNATURE,
    sessions.CHECK: sessions.CHECK_SIGNATURE,
}
