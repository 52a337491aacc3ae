"""On the leader of shard 0: gives each webhook to one of the servers whose allow-list admits it.

No assignment is replicated. Leases keep deliveries correct even if two servers run a webhook; a single server is
what makes its concurrency limit and its circuit breaker hold for the whole cluster.
"""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass

import structlog
import xxhash
from msgspec import Struct

from tallymq.service.config.allow_list import AllowList
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity.secrets import Secrets
from tallymq.service.features.webhooks.values import signing_key, target_of
from tallymq.txn.metadata import webhook as stored
from tallymq.txn.model.commands import DisableWebhook
from tallymq.txn.model.draft import reading
from tallymq.txn.model.webhook import Webhook
from tallymq.txn.queries.epoch import epoch_of

SILENCE_S = 4.0
"""A worker without a heartbeat for this long loses its webhooks."""
SETTLE_S = 2.0
"""How long a new leader waits to hear from all workers."""
DISABLED = "disabled"

log = structlog.get_logger("tallymq.service.features.webhooks")


class Status(Struct):
    """How a webhook is doing on its server. The counts are of requests since it last started or changed."""

    revision: int = 0
    server: str = ""
    state: str = "starting"
    succeeded: int = 0
    failed: int = 0
    last_error: str = ""
    last_error_time_ms: int = 0


def first_status(webhook: Webhook, server: str = "") -> Status:
    """Return the status of a webhook that has made no request yet."""
    if webhook.is_orphaned:
        error = f"its owner {webhook.owner} was deleted; `tallymq webhook update --url` takes it over"
        return Status(webhook.revision, server, "blocked", last_error=error)
    if webhook.disabled_ms:
        error = "HTTP 410; `tallymq webhook update --resume` enables it again"
        return Status(webhook.revision, server, DISABLED, last_error=error, last_error_time_ms=webhook.disabled_ms)
    return Status(webhook.revision, server)


class Job(Struct, frozen=True):
    """A webhook with its signing keys."""

    webhook: Webhook
    key: bytes
    previous_key: bytes


@dataclass
class _Worker:
    targets: tuple[str, ...]
    running: dict[str, Status]
    heard_s: float


class Assigner:
    """Assigns by rendezvous hashing. A webhook moves only after its old worker has stopped it or gone silent."""

    def __init__(self, cluster: Cluster, secrets: Secrets, own_targets: tuple[str, ...]) -> None:
        self._cluster = cluster
        self._secrets = secrets
        self._own_targets = own_targets
        self._workers: dict[str, _Worker] = {}
        self._term = -1
        self._settled_s = 0.0
        self._inherited_revision = 0
        """Webhooks up to this revision may have been assigned by an earlier leader."""
        self._plan: list[tuple[Webhook, str]] = []
        self._plan_inputs: object = None

    async def heartbeat(
        self, worker: str, targets: tuple[str, ...], running: dict[str, Status], holds_orphans: bool = False
    ) -> dict[str, Job | None]:
        """Return what a worker is to run, by ID; None for what it already runs. Only servers can call this.

        A worker that `holds_orphans` only reports their status and metrics.
        """
        await self._catch_up()
        await self._record_disabled(running)
        self._workers[worker] = own = _Worker(targets, dict(running), time.monotonic())
        elsewhere = {each for other in self._workers.values() if other is not own for each in other.running}
        is_settled = time.monotonic() >= self._settled_s
        jobs: dict[str, Job | None] = {}
        for webhook, chosen in self._planned():
            if chosen != worker or (webhook.is_orphaned and not holds_orphans):
                continue
            status = running.get(webhook.id)
            is_free = webhook.id not in elsewhere and (is_settled or webhook.revision > self._inherited_revision)
            if status is not None and status.revision == webhook.revision:
                jobs[webhook.id] = None
            elif is_free and (job := self._job(webhook)).key:
                jobs[webhook.id] = job
                own.running.setdefault(webhook.id, Status())
                if not webhook.secret.is_sealed:
                    log.warning("a webhook's secret is unencrypted: set secrets_key and rotate it", webhook=webhook.id)
        return jobs

    async def _record_disabled(self, running: dict[str, Status]) -> None:
        """Replicate the webhooks that a worker has disabled. Until that succeeds, each heartbeat reports them again."""
        cluster, metadata = self._cluster, self._cluster.metadata
        for identifier, status in running.items():
            known = stored.find(reading(metadata.view), identifier) if status.state == DISABLED else None
            if known and known.revision == status.revision and not known.disabled_ms:
                with suppress(Refused):
                    await cluster.require(metadata, DisableWebhook(identifier, status.revision))

    async def allows(self, url: str) -> bool:
        """Return whether the allow-list of any server admits a URL."""
        await self._catch_up()
        if not self._own_targets and not self._is_listed(url):
            await asyncio.sleep(self._settled_s - time.monotonic())
        return self._is_listed(url)

    async def statuses(self, webhooks: list[Webhook]) -> list[Status]:
        """Return what the workers last reported about the current revisions of these webhooks."""
        await self._catch_up()
        reported = {
            (identifier, status.revision): status
            for worker in self._workers.values()
            for identifier, status in worker.running.items()
        }
        return [
            self._held(each) or reported.get((each.id, each.revision)) or self._unreported(each) for each in webhooks
        ]

    def _held(self, webhook: Webhook) -> Status | None:
        if not webhook.disabled_ms or webhook.disabled_ms != epoch_of(self._cluster.metadata.view):
            return None
        error = "the cluster was restored; unless this is a drill, run `tallymq webhook resume`"
        return Status(webhook.revision, state="held", last_error=error, last_error_time_ms=webhook.disabled_ms)

    def _unreported(self, webhook: Webhook) -> Status:
        if webhook.disabled_ms or webhook.is_orphaned:
            return first_status(webhook)
        if not self._job(webhook).key:
            return Status(
                state="blocked", last_error=f"the secrets_key of {self._cluster.node} does not fit its secret"
            )
        if time.monotonic() >= self._settled_s and not self._is_listed(webhook.url):
            return Status(state="blocked", last_error="no running server has its host in webhook_targets")
        return Status()

    def _is_listed(self, url: str) -> bool:
        lists = {self._own_targets, *(each.targets for each in self._workers.values())}
        return any(AllowList(each).allows_host(*target_of(url)) for each in lists)

    async def _catch_up(self) -> None:
        metadata = self._cluster.metadata
        await self._cluster.catch_up(metadata)
        now_s = time.monotonic()
        self._workers = {name: each for name, each in self._workers.items() if now_s - each.heard_s < SILENCE_S}
        if metadata.term != self._term:
            self._term, self._settled_s = metadata.term, now_s + SETTLE_S
            self._inherited_revision = stored.revision(reading(metadata.view))

    def _planned(self) -> list[tuple[Webhook, str]]:
        """Return each webhook with the worker that should run it, or ""."""
        draft = reading(self._cluster.metadata.view)
        targets = {name: each.targets for name, each in self._workers.items()}
        if (inputs := (stored.revision(draft), targets)) != self._plan_inputs:
            lists = {name: AllowList(each) for name, each in targets.items()}
            self._plan, self._plan_inputs = [(each, _choose(each, lists)) for each in stored.listed(draft)], inputs
        return self._plan

    def _job(self, webhook: Webhook) -> Job:
        secrets = (webhook.secret, webhook.previous_secret)
        return Job(webhook, *(signing_key(self._secrets, webhook.id, each) for each in secrets))


def _choose(webhook: Webhook, lists: dict[str, AllowList]) -> str:
    target = target_of(webhook.url)
    ranked = sorted(lists, key=lambda worker: xxhash.xxh64_intdigest(f"{worker} {webhook.id}".encode()))
    return next((worker for worker in ranked if lists[worker].allows_host(*target)), "")
