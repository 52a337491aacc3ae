"""Heartbeats, by which a client registers its producers and consumers, and the requests about them."""

from functools import partial

import msgspec

from tallymq.proto.broker_logic.validation import check_items, check_text
from tallymq.service.config.settings import Address
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Refused
from tallymq.service.core.shares.byte_window import FREE_BYTES
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.checks import GROUPS_MAX, Checks
from tallymq.service.features.remoting.front.client import PROTOCOL, Consumer
from tallymq.service.features.remoting.front.codes import Rejected, Reply
from tallymq.service.features.remoting.front.consuming import filter_in
from tallymq.service.features.remoting.front.frames import GO
from tallymq.service.features.remoting.front.groups import Groups
from tallymq.service.features.remoting.model import CLIENT_ID_LENGTH_MAX

INNER_PRODUCER = "CLIENT_INNER_PRODUCER"
"""The group of the producer that every Java client has for its own use."""
_STARTS: dict[object, str] = {4: "CONSUME_FROM_FIRST_OFFSET", 5: "CONSUME_FROM_TIMESTAMP"}


class _Body(msgspec.Struct, rename="camel"):
    pass


class _Subscription(_Body):
    topic: str = ""
    sub_string: str | None = None
    expression_type: str | None = None


class _Producer(_Body):
    group_name: str


class _Consumer(_Body):
    group_name: str
    consume_type: str | int = ""
    message_model: str | int = ""
    consume_from_where: str | int | None = None
    subscription_data_set: list[_Subscription] | None = None

    def described(self) -> Consumer:
        """Java writes the names of the models in capitals, Go does not, and C++ writes the constants' numbers."""
        subscriptions = self.subscription_data_set or ()
        return Consumer(
            str(self.message_model).upper() in ("BROADCASTING", "0"),
            self.consume_type in ("CONSUME_PASSIVELY", 1),
            _STARTS.get(self.consume_from_where) or str(self.consume_from_where),
            {each.topic: (each.expression_type or "", each.sub_string or "") for each in subscriptions},
        )


class _Heartbeat(_Body):
    client_id: str = msgspec.field(name="clientID")
    producer_data_set: list[_Producer] | None = None
    consumer_data_set: list[_Consumer] | None = None


class _FilterCheck(_Body):
    subscription_data: _Subscription


class Clients:
    """Handles HEARTBEAT, UNREGISTER, MEMBERS and CHECK_FILTER."""

    def __init__(self, core: Core, checks: Checks, groups: Groups, vip: Address | None) -> None:
        self._vip_port = vip.port if vip else None
        self._core = core
        self._checks = checks
        self._groups = groups

    async def heartbeat(self, call: Call) -> Answer:
        """Replace the client's consumers, and add its producers. One with an illegal name holds up no other."""
        beat, client = call.json(_Heartbeat), call.client
        producers, consumers = beat.producer_data_set or (), beat.consumer_data_set or ()
        check_text(beat.client_id, 1, CLIENT_ID_LENGTH_MAX, "client id")
        check_items(max(len(producers), len(consumers)), 0, GROUPS_MAX, "groups")
        self._charge(call)
        before, client.consumers = client.consumers, {}
        errors: list[Rejected | Refused] = []
        for each in (*producers, *consumers):
            try:
                if isinstance(each, _Consumer):
                    self._add_consumer(call, beat.client_id, each)
                elif not each.group_name.endswith(INNER_PRODUCER):
                    self._checks.open(call, each.group_name)
            except (Rejected, Refused) as error:
                errors.append(error)
        for group in before.keys() - client.consumers.keys():
            self._groups.leave(client, group)
        self._identify(call, beat.client_id)
        if errors:
            raise errors[0]
        return Answer()

    async def unregister(self, call: Call) -> Answer:
        """Remove a producer or a consumer. Its last offsets are stored before others take its queues."""
        producer, consumer = call.fields.get("producerGroup", ""), call.fields.get("consumerGroup", "")
        if producer:
            self._checks.close(call.client, call.producer_group(producer))
        if consumer:
            await call.client.wait_for_commits()
            call.client.consumers.pop(call.group(consumer), None)
            self._groups.leave(call.client, call.group(consumer))
        return Answer()

    async def members(self, call: Call) -> Answer:
        """Return a group's members. After an error, the client keeps its queues."""
        group = call.group(call.fields.get("consumerGroup", ""))
        members = await self._groups.members(call.client, group)
        if members is None and (call.language == GO or call.client.local.port == self._vip_port):
            # Go's client uses its name servers in turn, so its heartbeats may go to another server than this request.
            # Java sends none over its VIP channel.
            members = await self._groups.members_elsewhere(call.principal, group)
        if members is None:
            raise Rejected(Reply.ERROR, "The client is not a member: it awaits its next heartbeat, or lacks a grant.")
        return Answer(body=msgspec.json.encode({"consumerIdList": members}))

    async def check_filter(self, call: Call) -> Answer:
        """Reject a filter that a pull would reject, so that the consumer fails as it starts."""
        subscription = call.json(_FilterCheck).subscription_data
        filter_in(subscription.expression_type or "", subscription.sub_string or "")
        return Answer()

    def _add_consumer(self, call: Call, client_id: str, given: _Consumer) -> None:
        group = call.group(given.group_name)
        consumer = call.client.consumers[group] = given.described()
        if consumer.is_broadcast:
            self._groups.leave(call.client, group)
        else:
            self._groups.join(call.principal, call.client, group, client_id, given.group_name)

    def _charge(self, call: Call) -> None:
        """Count a large heartbeat against the budget for as long as its subscriptions are kept. Raises Refused."""
        budget, name, size = self._core.pools.request_bytes, call.principal.name, len(call.body)
        is_counted = size > FREE_BYTES and not call.client.is_closed
        if is_counted:
            budget.require(name, size)
        if (give_back := call.client.on_close.pop("heartbeat", None)) is not None:
            give_back()
        if is_counted:
            call.client.on_close["heartbeat"] = partial(budget.give_back, name, size)

    def _identify(self, call: Call, client_id: str) -> None:
        """Show the client's id to operators."""
        client = call.client
        if client.id != client_id and not client.is_closed:
            client.id = client_id
            self._core.clients.remove(client.address, PROTOCOL)
            self._core.clients.add(
                client.address, PROTOCOL, call.principal, client.wire.abort, client_id, client.caller
            )
