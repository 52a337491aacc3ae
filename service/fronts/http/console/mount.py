"""Adds the console to a listener. It is imported on its first request, so a node that nobody looks at stays small."""

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from aiohttp import web

from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.http.admission import STRANGER_BYTES_MAX, Admission
from tallymq.service.fronts.http.console import FORM_BYTES_MAX

if TYPE_CHECKING:
    from tallymq.service.fronts.http.console.site import Site

CONSOLE_PATHS = r"/{path:(?:console(?:/[\s\S]*)?)?}"


def is_console(request: web.Request) -> bool:
    """Return whether a request is for the console."""
    return request.path in ("/", "/console") or request.path.startswith("/console/")


class Console:
    """The console of a node or gateway. It says that the server is starting until `core` is set."""

    def __init__(self, admission: Admission) -> None:
        self.core: Core | None = None
        self._admission = admission
        self._site: asyncio.Future[Site] | None = None

    def add_to(self, application: web.Application) -> None:
        """Add the routes."""
        application.router.add_get(CONSOLE_PATHS, self._serve)
        application.router.add_post(CONSOLE_PATHS, self._serve)

    async def _serve(self, request: web.Request) -> web.Response:
        if self._site is None:
            self._site = asyncio.ensure_future(asyncio.to_thread(_load_site))
        site = await asyncio.shield(self._site)
        name = await site.name_of(self.core, request)
        bytes_max = STRANGER_BYTES_MAX if name is None else FORM_BYTES_MAX
        try:
            return await self._admission.serve(request, name or "", bytes_max, partial(site.answer, self.core, request))
        except Refused as refused:
            # Other refusals are for load, and must stay cheap.
            if refused.name != Error.REQUEST_TOO_LARGE or name is None:
                raise
            return await site.refuse_large_form(self.core, request)


def _load_site() -> Site:
    from tallymq.service.fronts.http.console.site import Site

    return Site()
