"""Turns views into responses, and serves the style sheet, the script and the icon."""

import asyncio
import hashlib
from collections.abc import Mapping
from contextvars import ContextVar
from functools import cache
from importlib import resources
from typing import Any

import jinja2
from aiohttp import web

from tallymq.proto import admin_pb2
from tallymq.service.fronts.http.console.formats import FILTERS, now_ms
from tallymq.service.fronts.http.console.links import may_open
from tallymq.service.fronts.http.console.records import body_of, preview_of
from tallymq.service.fronts.http.console.visit import Visit, url

STATIC_PREFIX = "/console/static/"
HEADERS = {
    # No inline script or style: templates use classes, <progress> and SVG attributes.
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    ),
    # With no-referrer a browser would send `Origin: null` with forms, which the guard rejects.
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-store",
}

_PACKAGE = "tallymq.service.fronts.http.console"
_TYPES = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}
_VISIT = ContextVar[Visit | None]("visit")
"""Whom a page is rendered for. Imported macros cannot see a template's values."""


async def html(template: str, values: Mapping[str, Any], status: int = 200) -> web.Response:
    """Render a template. That happens in a thread, because compiling one would stall the node's event loop."""
    _VISIT.set(values["visit"])
    text = await asyncio.to_thread(lambda: _environment().get_template(template).render(values))
    return web.Response(status=status, text=text, content_type="text/html", headers=HEADERS)


def static_file(name: str) -> web.Response | None:
    """Return a file of `static`, or None. Its address has its hash, so browsers may keep it."""
    if (content := _static_files().get(name)) is None:
        return None
    headers = HEADERS | {"Cache-Control": "max-age=31536000, immutable"}
    return web.Response(body=content, content_type=_TYPES[name.rpartition(".")[2]], charset="utf-8", headers=headers)


@cache
def _static_files() -> dict[str, bytes]:
    return {each.name: each.read_bytes() for each in (resources.files(_PACKAGE) / "static").iterdir()}


@cache
def _static_url(name: str) -> str:
    return f"{STATIC_PREFIX}{name}?v={hashlib.sha256(_static_files()[name]).hexdigest()[:12]}"


@cache
def _environment() -> jinja2.Environment:
    environment = jinja2.Environment(
        loader=jinja2.PackageLoader(_PACKAGE),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.filters.update(FILTERS, body=body_of, preview=preview_of)
    environment.tests["past"] = lambda time_ms: time_ms <= now_ms()
    environment.globals.update(url=url, static=_static_url, pb=admin_pb2)
    environment.globals["may_open"] = lambda address: may_open(_VISIT.get(), address)
    return environment
