"""Two producers and a consumer with an inbox, on a key-ordered topic, with transactions across shards."""

from tests.workloads.product.ledger import Ledger
from tests.workloads.product.sdk_clients import consume, produce
from tests.workloads.product.workload import Workload

PRODUCERS = ("first", "second")


class Ordered(Workload):
    """Each committed message takes effect once, in the order of its key."""

    name = "ordered"

    def start(self) -> None:
        key = self.site.add_user(self.name)
        ledger = self.add_topic(Ledger("ordered", is_ordered=True), order="key")
        consume(self, self.site, key, ledger)
        for name in PRODUCERS:
            produce(self, self.site, key, ledger, name, self.pause_s * len(PRODUCERS))
