"""Random histories of frames with a request id for each record, against a dictionary of the ids."""

from random import Random

import pytest

from tallymq.txn.model import keys
from tallymq.txn.model.outcomes import Prepared, Rejection, RequestRepeated, Stored
from tests.scenarios.language import VERBS, Words
from tests.support.view import Shard


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("seed", range(5))
def test_each_request_is_stored_once_and_expires_with_its_frame(seed):
    random, shard = Random(seed), Shard()
    places, in_doubt, rolled_back = {}, {}, set()

    def do(line):
        words = Words(line, shard.now_ms)
        return shard.do(VERBS[words.verb](words))

    def decide(name):
        verdict, (sequence, record) = random.choice(("commit", "rollback")), places[name]
        do(f"decide {in_doubt.pop(name)}.0 1:{sequence} {verdict}={record}")
        rolled_back.update([name] if verdict == "rollback" else [])

    do("ensure pay/0")
    for sequence in range(1, 150):
        verb = random.choice(("publish", "prepare"))
        names = [f"{verb}{random.randrange(60)}" for _ in range(random.choice((1, 1, 2, 4)))]
        result = do(f"{verb} 1:{sequence} pay/0*{len(names)} requests={','.join(names)}")
        if len(names) == 1 and names[0] in rolled_back:
            assert result is Rejection.ALREADY_ROLLED_BACK
        elif len(names) == 1 and names[0] in places:
            assert isinstance(result, RequestRepeated)
            assert (result.identity.sequence, result.record) == places[names[0]]
        elif len(set(names) - places.keys()) < len(names):
            assert result is Rejection.REQUEST_ID_REUSED
        else:
            assert isinstance(result, Stored if verb == "publish" else Prepared)
            places |= {name: (sequence, record) for record, name in enumerate(names)}
            in_doubt |= dict.fromkeys(names if verb == "prepare" else (), shard.index)
        if in_doubt and random.random() < 0.3:
            decide(random.choice(list(in_doubt)))
        # The history stays within the window of an hour.
        shard.now_ms += random.randrange(20_000)
        do("expire")
    for name in list(in_doubt):
        decide(name)
    for _ in range(len(places)):
        shard.now_ms += 86_400_000
        do("expire")
    assert not [key for key, _ in shard.view.items() if key.startswith(keys.REQUESTS)]
