"""What a node does for one linked gateway: it serves forwarded calls, routes and check sessions, and nothing else."""

from collections.abc import Callable
from functools import partial

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.broker import Broker
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc, Served
from tallymq.service.core.operations.model import Handler
from tallymq.service.gateway import directory, sessions
from tallymq.service.gateway.admission import GatewayHello
from tallymq.service.gateway.bounds import check_arguments
from tallymq.service.gateway.identities import accepted
from tallymq.service.gateway.link import LinkClosed


class Backend:
    """Serves the calls that arrive on one link."""

    def __init__(
        self,
        broker: Broker,
        cluster: Cluster,
        sessions_max: int,
        hello: GatewayHello,
        send: Callable[[bytes], bool],
        *,
        has_certificate: bool = False,
    ) -> None:
        self._dispatcher = broker.dispatcher
        self._gateway = hello.name
        self._clients = hello.clients
        self._has_certificate = has_certificate
        rpc = self.rpc = Rpc(lambda _peer, message: send(message), self._operation)
        held = sessions.HeldSessions(broker, rpc, hello.name, sessions_max)
        self.routes = directory.RouteSource(cluster)
        self._serve(directory.METHOD, directory.POLL, self.routes.poll)
        self._serve(sessions.HOLD, sessions.HOLD_SIGNATURE, held.hold)
        self._serve(sessions.ANSWER, sessions.ANSWER_SIGNATURE, held.answer)
        self._serve(sessions.DISMISS, sessions.DISMISS_SIGNATURE, held.dismiss)
        rpc.connected(hello.name)

    def received(self, message: bytes | memoryview) -> None:
        """Handle a message of the gateway. Raises LinkClosed if it is malformed."""
        try:
            self.rpc.received(self._gateway, message)
        except Refused as error:
            raise LinkClosed(error.message) from None

    def close(self) -> None:
        """Cancel the gateway's calls, which also ends its sessions."""
        self.rpc.close()

    def _operation(self, name: str) -> Served:
        signature, handler = self._dispatcher.serve(name, is_certified=self._has_certificate)
        return signature, partial(self._call, signature, partial(handler, self._gateway))

    def _serve(self, method: str, signature: Signature, function: Handler) -> None:
        self.rpc.register(method, signature, partial(self._call, signature, function))

    async def _call(self, signature: Signature, function: Handler, _peer: str, /, **arguments: object) -> object:
        check_arguments(signature, arguments)
        if isinstance(asserted := arguments.get("principal"), Principal):
            arguments["principal"] = accepted(asserted, self._clients, has_certificate=self._has_certificate)
        return await function(**arguments)
