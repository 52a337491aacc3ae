"""Check the creation and deletion of topics.

topic-lost      a topic was not found although its creation succeeded and no deletion can have followed
topic-returned  a topic was found although its deletion succeeded and no creation can have followed
"""

from collections.abc import Iterator, Sequence

from tests.workloads.checker_seen import Anomaly, Seen
from tests.workloads.history import Outcome, Topic, TopicCall


def anomalies(seen: Seen) -> Iterator[Anomaly]:
    """Yield the anomalies of topic creation and deletion."""
    for name, calls in seen.topics.items():
        made = [one for one in calls if one.call is TopicCall.CREATE and one.outcome is not Outcome.REFUSED]
        deleted = [one for one in calls if one.call is TopicCall.DELETE and one.outcome is not Outcome.REFUSED]
        for look in calls:
            is_found = look.differs or look.deleting or (look.call is TopicCall.GET and look.outcome is Outcome.OK)
            if look.absent and _still_holds(made, deleted, look):
                yield Anomaly("topic-lost", f"{name} was made, and {look.client} did not find it at {look.ended_us} us")
            if is_found and _still_holds(deleted, made, look):
                yield Anomaly("topic-returned", f"{name} was deleted, and {look.client} found it at {look.ended_us} us")


def _still_holds(done: Sequence[Topic], undone: Sequence[Topic], look: Topic) -> bool:
    """Return whether a call in `done` succeeded before the lookup and no call in `undone` can have come between."""
    answered = [one for one in done if one.outcome is Outcome.OK and one.ended_us < look.began_us]
    if not answered:
        return False
    last_us = max(one.began_us for one in answered)
    return all((one.outcome is Outcome.OK and one.ended_us < last_us) or one.began_us > look.ended_us for one in undone)
