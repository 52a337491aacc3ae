"""What a feature declares to the server, and what the server gives it."""

from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

from tallymq.service.config.settings import ServerSettings, Setting

if TYPE_CHECKING:
    from tallymq.service.core.access.authorizer import Authorizer
    from tallymq.service.core.api import Core
    from tallymq.service.core.broker import Broker
    from tallymq.service.core.cluster import Cluster
    from tallymq.service.core.consume.consumers import Consumers
    from tallymq.service.core.identity.secrets import Secrets
    from tallymq.service.core.overload.admission import Admission
    from tallymq.service.core.overload.pacing import Pacing
    from tallymq.service.observability.metrics import Metrics
    from tallymq.service.observability.traffic import Traffic


class FeatureSetting[Value](Setting):
    """A setting of a feature, with the type of value that the parser of its `kind` returns."""

    def of(self, settings: ServerSettings) -> Value:
        """Return its value on a server."""
        return cast("Value", settings.of_features[self.key])


@dataclass(frozen=True)
class Feature:
    """Says when a server imports the modules of a feature's package.

    A node calls `node.build(Node) -> Loops | None` at the first operation of one of `subjects`, or once the metadata
    has a key under `key_prefix`. If `front_setting` is set, a node or gateway calls
    `front.front.build(settings, connections, websockets) -> Front` at startup.
    """

    package: str
    subjects: tuple[str, ...]
    """The wire names of its operations, without their last part."""
    admin_methods: tuple[str, ...] = ()
    """The methods of the Admin service that `handlers.Handlers` answers, on nodes and gateways."""
    key_prefix: bytes = b""
    settings: tuple[Setting, ...] = ()
    """Nodes and gateways accept them. A `listen_` address is for clients, and gets the same checks as `listen`."""
    front_setting: FeatureSetting[Any] | None = None
    connections_setting: FeatureSetting[int] | None = None
    """Limits the front's connections, which share a shortage of open files with those of the other fronts."""
    extra_files: int = 0
    """Open files that the front needs besides."""
    add_metrics: Callable[[Metrics, Callable[[], Any]], None] | None = None
    """Adds what a node exports even while the feature is unused. The function returns its `Loops`, or None."""

    def load(self, module: str) -> ModuleType:
        """Import a module of the package."""
        return import_module(f"{self.package}.{module}")


class Node(NamedTuple):
    """The parts of a node that a feature builds on."""

    settings: ServerSettings
    secrets: Secrets
    cluster: Cluster
    authorizer: Authorizer
    admission: Admission
    broker: Broker
    core: Core
    consumers: Consumers
    pacing: Pacing
    traffic: Traffic


class Loops(Protocol):
    """A feature's background work on a node."""

    def start(self) -> None:
        """Start the work, and look at the current state."""

    def wake(self, shard: int, /) -> None:
        """React to a change of a shard's leader or, for shard 0, of the metadata."""

    def stop(self) -> None:
        """Stop the work."""
