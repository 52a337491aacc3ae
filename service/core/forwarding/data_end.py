"""Tells an outbox shipper from which time on this cluster may lack the rows that it has shipped."""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from tallymq.proto.broker_logic.validation import check_items, check_node_name, check_optional_name, check_range
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.produce.sources import Sources
from tallymq.txn.queries.epoch import STARTS_MAX, data_end_ms


class DataEnd(NamedTuple):
    """This cluster's epochs, and the end of its data. `end_ms` is None if it lacks nothing."""

    epochs: list[int]
    end_ms: int | None


async def find_data_end(
    broker: ForwardingBroker, principal: Principal, topic: str, cluster: str, epochs: Sequence[int]
) -> DataEnd:
    """Answer for a shipper that last shipped to `cluster`, after these epochs. Raises Refused.

    Without a topic, the end is the latest that any topic can have. For another cluster's rows there is no such end.
    """
    check_optional_name(topic, "topic")
    if cluster:
        check_node_name(cluster, "cluster")
    check_items(len(epochs), 0, STARTS_MAX, "epochs")
    check_range(min(epochs, default=0), 0, 2**63 - 1, "epochs")
    starts = await broker.call(Sources.list_epochs, principal)
    own = [each.epoch for each in starts]
    is_same_cluster = cluster in ("", broker.cluster_name)
    if not topic:
        return DataEnd(own, data_end_ms(starts, epochs) if is_same_cluster else None)
    topic_id, shards = await _locate(broker, principal, topic)
    if is_same_cluster:
        return DataEnd(own, data_end_ms(starts, epochs, topic_id, shards))
    calls = (broker.call(Sources.find_copied_time, principal, shard, topic, cluster) for shard in shards)
    return DataEnd(own, min((each for each in await asyncio.gather(*calls) if each is not None), default=0))


async def _locate(broker: ForwardingBroker, principal: Principal, topic: str) -> tuple[int, list[int]]:
    """Return a topic's id and shards. A topic that was lost with the cluster has no shards."""
    try:
        topic_id, homes = await broker.call(Sources.locate_shipments, principal, topic)
    except Refused as error:
        if error.name not in (Error.UNKNOWN_TOPIC, Error.TOPIC_DELETING):
            raise
        return 0, []
    return topic_id, list(homes)
