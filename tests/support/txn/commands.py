"""Commands for the state machine: mirrored batches and the start of an epoch."""

from tallymq.txn.epochs.begin import begin
from tallymq.txn.epochs.nodes import Survivor
from tallymq.txn.epochs.shard import StoppedShard
from tallymq.txn.model.commands import PutNode
from tallymq.txn.model.types import Batch
from tallymq.txn.queries import lookup
from tallymq.txn.queries.epoch import epoch_state, inherited_total
from tests.support.reference_counts import count_all

EPOCH = 9_000_000
SURVIVOR = Survivor(PutNode("n1", "n1:7070", "n1", 7071, ""), 2)


def batch(key):
    return Batch("t", 0, 1, 1, 0, 10, 0, key_hashes=(key,))


def begin_epoch(*shards, survivor=SURVIVOR, epoch=EPOCH):
    stopped = [StoppedShard(n, one.view, one.view.fold, one.index, one.now_ms, epoch) for n, one in enumerate(shards)]
    repairs = begin(stopped, survivor)
    for shard in shards:
        shard.index, shard.now_ms = epoch_state(shard.view).base_index, epoch
        assert count_all(shard.view) == shard.view.range(b"B", b"C", 100)
        assert inherited_total(shard.view) == lookup.in_doubt_total(shard.view)
    return repairs
