"""A mirror in each direction between the cluster and a second site."""

from tests.workloads.product.ledger import Ledger
from tests.workloads.product.sdk_clients import consume, produce
from tests.workloads.product.workload import Workload


class Mirror(Workload):
    """The target stores each committed message once, in the order of its key."""

    name = "mirror"

    def start(self) -> None:
        here, there = self.site, self.deployment.second_site
        keys = {site: site.add_user(self.name) for site in (here, there)}
        self._targets = {"mirror.out": there, "mirror.in": here}
        for topic, source in (("mirror.out", here), ("mirror.in", there)):
            ledger, target = Ledger(topic, is_ordered=True, is_sent_directly=source is here), self._targets[topic]
            self.ledgers.append(ledger)
            source.admin.create_topic(topic, queues=4, order="key", spread=True)
            files = source.application
            target.admin.create_mirror(
                "mirror",
                servers=source.cluster.addresses.split(","),
                topics=topic,
                credential=keys[source].credential,
                tls_ca=files.ca.read_text(),
                tls_certificate=files.certificate.read_text(),
                tls_key=files.key.read_text(),
            )
            consume(self, target, keys[target], ledger)
            produce(self, source, keys[source], ledger, topic, self.pause_s * 2)

    def check(self) -> list[str]:
        """Also compare the sites: a message whose publish had no answer must be at both or at neither."""
        found = super().check()
        for ledger, source in zip(self.ledgers, (self.site, self.deployment.second_site), strict=True):
            differing = {self.body_of(message) for message in source.read(ledger.topic)} ^ set(ledger.stored)
            found += [f"{ledger.topic}: at only one site: {body}" for body in sorted(differing)]
        return found

    def read(self, ledger: Ledger) -> list[str]:
        return [self.body_of(message) for message in self._targets[ledger.topic].read(ledger.topic)]
