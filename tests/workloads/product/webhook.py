"""A webhook that pushes a key-ordered topic to an HTTPS endpoint, which fails some of its requests."""

import asyncio
import random
import ssl
import threading

from tests.cluster.deployment import RETRY
from tests.support.network import OUTSIDE
from tests.support.receiver import SECRET, Receiver, Request
from tests.workloads.product.ledger import Ledger
from tests.workloads.product.sdk_clients import produce
from tests.workloads.product.workload import Workload

FAILING_SHARE = 0.05


class Webhook(Workload):
    """Each committed message is accepted at least once, signed, and after the earlier ones of its key."""

    name = "webhook"

    def start(self) -> None:
        key = self.site.add_user(self.name)
        ledger = self.add_topic(Ledger("webhook", is_ordered=True), order="key")
        self.site.admin.create_group("webhook.endpoint", retry=RETRY)
        url = self._listen(ledger)
        self.site.admin.create_webhook("webhook.endpoint", url, topic=ledger.topic, secret=SECRET, request_timeout="5s")
        produce(self, self.site, key, ledger, "producer", self.pause_s * 2)

    def _listen(self, ledger: Ledger) -> str:
        def answer(request: Request) -> int:
            if random.random() < FAILING_SHARE:
                return 500
            ledger.deliver(request.data if request.is_signed_by(SECRET) else f"unsigned {request.data}")
            return 204

        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(self.deployment.server.certificate, self.deployment.server.key)

        async def serve() -> Receiver:
            receiver = Receiver(tls=context, host=OUTSIDE)
            receiver.answer = answer
            return await receiver.__aenter__()

        loop = asyncio.new_event_loop()
        receiver = loop.run_until_complete(serve())
        threading.Thread(target=loop.run_forever, daemon=True).start()
        self.resources.callback(loop.call_soon_threadsafe, loop.stop)
        return receiver.url
