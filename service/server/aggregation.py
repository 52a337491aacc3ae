"""Combines the metrics (with a `node` label) and the health of several nodes."""

import asyncio
import http.client
import json
from collections.abc import Iterable, Mapping
from typing import Any

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import Metric
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector

from tallymq.service.config.settings import Address

ASK_S_MAX = 3.0
"""Timeout for one node; shorter than the timeout of the request for the combined page."""


class PageAggregator:
    """Fetches each node's page on every request, and leaves out nodes that do not answer."""

    def __init__(self, places: Mapping[str, Address], own: Collector) -> None:
        """`places` maps each node to its metrics address. `own` adds the supervisor's metrics."""
        self._places = places
        self._own = own

    async def metrics(self) -> bytes:
        """Return the metrics of all nodes that answer."""
        pages = await self._ask("/metrics")
        registry = CollectorRegistry(auto_describe=False)
        registry.register(self._own)
        registry.register(_MergedSamples({node: page.decode() for node, page in pages.items() if page is not None}))
        return generate_latest(registry)

    async def health(self) -> tuple[bool, dict[str, Any]]:
        """Return whether all nodes are healthy, and each node's report."""
        pages = await self._ask("/health")
        nodes = {node: _report(page) for node, page in pages.items()}
        return all(report["status"] == "ok" for report in nodes.values()), {"nodes": nodes}

    async def _ask(self, path: str) -> dict[str, bytes | None]:
        asked = (asyncio.to_thread(_fetch, address, path) for address in self._places.values())
        return dict(zip(self._places, await asyncio.gather(*asked), strict=True))


class _MergedSamples(Collector):
    """The samples of several metrics pages, labelled with their node."""

    def __init__(self, pages: Mapping[str, str]) -> None:
        self._pages = pages

    def collect(self) -> Iterable[Metric]:
        """Return each metric once, with the samples of all nodes."""
        found: dict[str, Metric] = {}
        for node, page in self._pages.items():
            for family in text_string_to_metric_families(page):
                whole = found.setdefault(family.name, Metric(family.name, family.documentation, family.type))
                whole.samples += [each._replace(labels={"node": node, **each.labels}) for each in family.samples]
        return found.values()


def _report(page: bytes | None) -> dict[str, Any]:
    return {"status": "not ok", "state": "does not answer"} if page is None else dict(json.loads(page))


def _fetch(address: Address, path: str) -> bytes | None:
    connection = http.client.HTTPConnection(address.host, address.port, timeout=ASK_S_MAX)
    try:
        connection.request("GET", path, headers={"Accept": "application/json"})
        return connection.getresponse().read()
    except OSError, http.client.HTTPException:
        return None
    finally:
        connection.close()
