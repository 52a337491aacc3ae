"""Answers the console's requests: identifies the caller, checks forms for CSRF, runs the route and shows errors."""

import asyncio
import hmac
import re
import secrets
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from urllib.parse import parse_qsl, quote, unquote

import structlog
from aiohttp import web

from tallymq._base.formats import size_text
from tallymq._shared.impacts import Shown
from tallymq.service.core.admin.access.users import AccessAdmin
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, clipped, from_exception
from tallymq.service.core.identity.authenticator import protects_secrets
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.operations.retries import Repeat
from tallymq.service.fronts.http.console import FORM_BYTES_MAX, rendering
from tallymq.service.fronts.http.console.actions import Submissions, carry_out, plan, shown_by
from tallymq.service.fronts.http.console.pages import NAVIGATION, ROUTES
from tallymq.service.fronts.http.console.sessions import Sessions
from tallymq.service.fronts.http.console.visit import Action, Done, Download, Page, Result, View, Visit, invalid, url
from tallymq.service.fronts.http.guard import CALLER
from tallymq.service.fronts.http.problems import MethodNotAllowed, status_of
from tallymq.service.fronts.http.routes import PARAMETERS_MAX

PAGE_S_MAX, ACTION_S_MAX = 15.0, 30.0
CANCEL_AFTER_S = 1.0
"""How long after its deadline a route is cancelled. Until then the core can report a more exact error."""
MESSAGE_BYTES_MAX = 1_000
LOGIN, LOGOUT = url("login"), url("logout")

_OWN_ADDRESS = re.compile(r"/(?:console/[a-z/-]+)?(?:\?[!-~]*)?")
_REFERRER = re.compile(r"https?://[^/]+(/.*)")
_TOKEN = re.compile(r"[\w-]{43}", re.ASCII)

log = structlog.get_logger("tallymq.service.fronts.http.console")


class Site:
    """The routes and sessions of one server."""

    def __init__(self) -> None:
        self._routes = {url(route.path): route for route in ROUTES}
        self._sessions = Sessions()
        self._submissions = Submissions()

    async def name_of(self, core: Core | None, request: web.Request) -> str | None:
        """Return the caller's name before its form is read, or None if it has yet to sign in."""
        if core is None:
            return None
        if user := self._sessions.user_of(_Exchange(request, core).cookie("session")):
            return user
        with suppress(Refused):
            principal = await core.authenticator.authenticate(
                request[CALLER], request.headers.getall("Authorization", ())
            )
            return None if core.standing.turns_away(principal) else principal.name
        return None

    async def answer(self, core: Core | None, request: web.Request, body: bytes) -> web.Response:
        """Return the response to a request that has passed the guard."""
        if response := rendering.static_file(request.path.removeprefix(rendering.STATIC_PREFIX)):
            return response
        exchange = _Exchange(request, core)
        try:
            if core is None:
                raise Refused(Error.NOT_READY)
            if core.is_removed():
                # What it knows of the others, and of the grants, is from before its removal.
                message = f"{core.node} was removed from the cluster, so it knows nothing of its present state."
                hint = "Open the console of another node, and stop this one."
                raise Refused(Error.MEMBERSHIP_ENDED, message=message, hint=hint)
            exchange.read(body)
            with core.draining.call():
                return await self._dispatch(core, exchange)
        except Refused as refused:
            return await exchange.show(View("error.html", {}), refused)

    async def refuse_large_form(self, core: Core | None, request: web.Request) -> web.Response:
        """Return the page for a form that was not read, because it exceeds `FORM_BYTES_MAX`."""
        message = f"Nothing was changed: a form of the console takes at most {size_text(FORM_BYTES_MAX)}, URL-encoded."
        hint = "Go back and shorten it. `tallymq message publish` sends larger messages."
        refused = Refused(Error.REQUEST_TOO_LARGE, message=message, hint=hint)
        return await _Exchange(request, core).show(View("error.html", {}), refused)

    async def _dispatch(self, core: Core, exchange: _Exchange) -> web.Response:
        request, token = exchange.request, exchange.cookie("session")
        if request.path == LOGIN:
            return await self._login(core, exchange)
        if request.path == LOGOUT and exchange.is_post:
            self._sessions.close(token)
            return exchange.redirect(Done(LOGIN, "You are signed out."), session="")
        route = self._routes.get(request.path)
        if request.path.rstrip("/") == "/console":
            return exchange.redirect(Done("/"))
        credential = self._sessions.credential_of(token)
        try:
            # The credential is verified for every request, so deleting a key ends its sessions.
            headers = [f"Bearer {credential}"] if credential else request.headers.getall("Authorization", ())
            visit = exchange.visit = await _bounded(PAGE_S_MAX, _identify(core, exchange, headers))
        except Refused as refused:
            if refused.name != Error.UNAUTHENTICATED:
                raise
            self._sessions.close(token)
            return exchange.redirect(self._to_login(exchange, route, had_session=bool(token)), session="")
        exchange.has_session = bool(credential)
        if route is None:
            raise Refused(Error.UNKNOWN_PATH, message="The console has no such page.", hint="Choose one from the menu.")
        exchange.section = route.section
        if isinstance(route, Page):
            if exchange.is_post:
                raise MethodNotAllowed(["GET"])
            return await _show(route, visit, exchange)
        return await self._act(route, visit, exchange)

    def _to_login(self, exchange: _Exchange, route: Page | Action | None, *, had_session: bool) -> Done:
        if not exchange.is_post:
            message = "Your session has ended. Sign in again." if had_session else ""
            return Done(url("login", next=exchange.request.rel_url.raw_path_qs), message, "warn")
        # A form's address means nothing without its fields, and those may hold a message's body.
        target = self._origin(exchange) or url(route.section if route else "")
        message = "Nothing was changed, because you are no longer signed in. Sign in, and repeat the action."
        return Done(url("login", next=target), message, "warn")

    async def _act(self, action: Action, visit: Visit, exchange: _Exchange) -> web.Response:
        back, failure = self._origin(exchange), None
        if exchange.is_post:
            try:
                result = await self._submissions.once(
                    action, visit, lambda: _bounded(ACTION_S_MAX, carry_out(action, visit, back))
                )
                return await exchange.respond(result)
            except Refused as refused:
                failure = Repeat.ACTS_AGAIN.applied_to(refused)
        try:
            prompt = await _bounded(PAGE_S_MAX, plan(action, visit, back))
        except Refused as refused:
            failure = failure or refused
            if not visit.text("preview"):
                raise failure from None
            # The plan was rejected: show the first step again, with what was typed.
            try:
                prompt = await _bounded(PAGE_S_MAX, plan(action, visit.without("preview"), back))
            except Refused:
                raise failure from None
        if isinstance(prompt, Done):
            if failure is not None:
                raise failure
            return await exchange.respond(prompt)
        form = {"path": url(action.path), "back": back, "form": secrets.token_hex(16), "bytes_max": FORM_BYTES_MAX}
        shown = Shown.of(prompt.impact, shown_by(visit) if exchange.is_post else None)
        return await exchange.show(View("prompt.html", {"prompt": prompt, "shown": shown, **form}), failure)

    def _origin(self, exchange: _Exchange) -> str:
        """Return the address of the page from which an action was opened, with its filter and place, or ""."""
        headers, address = exchange.request.headers, exchange.arguments.get("back", "")
        referrer = _REFERRER.fullmatch(headers.get("Referer", ""))
        if not address and referrer and headers.get("Sec-Fetch-Site", "same-origin") == "same-origin":
            address = referrer[1]
        is_page = isinstance(self._routes.get(address.partition("?")[0]), Page)
        return address if is_page and _OWN_ADDRESS.fullmatch(address) else ""

    async def _login(self, core: Core, exchange: _Exchange) -> web.Response:
        target = exchange.arguments.get("next", "")
        target = target if _OWN_ADDRESS.fullmatch(target) else "/"
        form = View("login.html", {"next": target})
        if not exchange.is_post:
            if not protects_secrets(exchange.request[CALLER]):
                # Rejecting the form would be too late: the key would have crossed the network.
                hint = "Use an SSH tunnel, or give this server a `server_certificate` and open it with https."
                raise Refused(Error.TLS_REQUIRED, message="You can sign in only over TLS or loopback.", hint=hint)
            return await exchange.show(form)
        credential = exchange.arguments.get("credential", "").strip()
        try:
            visit = await _bounded(PAGE_S_MAX, _identify(core, exchange, [f"Bearer {credential}"], signs_in=True))
        except Refused as refused:
            return await exchange.show(form, refused)
        self._sessions.close(exchange.cookie("session"))
        return exchange.redirect(Done(target), session=self._sessions.open(visit.principal.name, credential))


async def _identify(core: Core, exchange: _Exchange, headers: Sequence[str], *, signs_in: bool = False) -> Visit:
    principal = await core.authenticator.authenticate(exchange.request[CALLER], headers)
    if signs_in and principal.credential in ("", "certificate"):
        message = "This is neither an access key nor a token of the cluster's issuer."
        raise Refused(Error.UNAUTHENTICATED, message=message, hint="Paste the whole key, in the form `ID:SECRET`.")
    status = await core.forwarding.call(AccessAdmin.get_auth_status, principal)
    if status.needs_identity:
        # Such a caller may get the status, and yet nothing that a page shows.
        raise Refused(Error.UNAUTHENTICATED)
    return Visit(core, status, exchange.arguments)


async def _show(page: Page, visit: Visit, exchange: _Exchange) -> web.Response:
    try:
        return await exchange.respond(await _bounded(PAGE_S_MAX, page.show(visit)))
    except Refused as refused:
        # An error that a retry may cure has nothing to do with what was typed, and a second wait would not help.
        if refused.row.retryable or not any(map(visit.text, page.filters)):
            raise
        with suppress(Refused):
            if isinstance(view := await _bounded(PAGE_S_MAX, page.show(visit.without(*page.filters))), View):
                return await exchange.show(view, refused)
        raise


async def _bounded[AnyResult](seconds: float, work: Awaitable[AnyResult]) -> AnyResult:
    """Run `work` within a deadline. Raises Refused for every failure."""
    try:
        with deadline(seconds):
            async with asyncio.timeout(seconds + CANCEL_AFTER_S):
                return await work
    except Exception as error:
        refused = from_exception(error)
        if refused.name == Error.INTERNAL_ERROR:
            log.error("console request failed", exc_info=error)
        raise refused from None


def _is_forwarded_https(request: web.Request) -> bool:
    """Return whether the first proxy reports HTTPS. Anyone can claim that, so it only makes cookies stricter."""
    forwarded = request.forwarded[0].get("proto", "") if request.forwarded else ""
    return request.headers.get("X-Forwarded-Proto", forwarded).partition(",")[0].strip().lower() == "https"


class _Exchange:
    """The arguments and cookies of one request, and what the frame around its page shows."""

    def __init__(self, request: web.Request, core: Core | None) -> None:
        self.request = request
        self.is_post = request.method == "POST"
        self.arguments: dict[str, str] = {}
        self.visit: Visit | None = None
        self.section: str | None = None
        self.has_session = False
        self._core = core
        is_https = request[CALLER].is_tls or _is_forwarded_https(request)
        # A proxy may say nothing. The form that starts a session still names its scheme, but a page's request does
        # not, so the cookies' names cannot depend on that.
        self._is_secure = is_https or request.headers.get("Origin", "").startswith("https://")
        # Browsers share cookies between the ports of a host, and each server has its own sessions.
        port = request.get_extra_info("sockname", ("", 0))[1]
        self._prefix = f"{'__Host-' if is_https else ''}tallymq_{port}_"
        self._csrf = self.cookie("csrf") if _TOKEN.fullmatch(self.cookie("csrf")) else secrets.token_urlsafe(32)

    def cookie(self, name: str) -> str:
        return self.request.cookies.get(self._prefix + name, "")

    def read(self, body: bytes) -> None:
        """Parse the query and the form, and check that a form came from one of this browser's pages."""
        try:
            for encoded in (self.request.rel_url.raw_query_string.encode(), body if self.is_post else b""):
                self.arguments.update(parse_qsl(encoded.decode(), True, errors="strict", max_num_fields=PARAMETERS_MAX))
        except ValueError:
            raise invalid(f"The request is not UTF-8, or has more than {PARAMETERS_MAX} fields.") from None
        if self.is_post and not hmac.compare_digest(self.arguments.get("csrf", "").encode(), self._csrf.encode()):
            hint = "Go back, reload the page and try again. The console needs cookies."
            raise Refused(Error.CROSS_ORIGIN, message="This form is not from a current page of the console.", hint=hint)

    async def respond(self, result: Result) -> web.Response:
        if isinstance(result, Download):
            headers = rendering.HEADERS | {"Content-Disposition": f'attachment; filename="{result.name}"'}
            return web.Response(body=result.content, content_type="application/octet-stream", headers=headers)
        return self.redirect(result) if isinstance(result, Done) else await self.show(result)

    def redirect(self, done: Done, session: str | None = None) -> web.Response:
        response = web.Response(status=303, headers=rendering.HEADERS | {"Location": done.to})
        if done.message:
            message = f"{done.tone}:{clipped(done.message, MESSAGE_BYTES_MAX)}"
            self._set_cookie(response, "message", quote(message, safe=""))
        if session is not None:
            self._set_cookie(response, "session", session)
        return response

    async def show(self, view: View, error: Refused | None = None) -> web.Response:
        # A refresh in another tab must not take the message.
        message = "" if "X-Refresh" in self.request.headers else unquote(self.cookie("message"))
        tone, _, flash = message.partition(":")
        frame = {
            "visit": self.visit,
            "cluster": self._core.cluster_name if self._core else "",
            "server": self._core.node if self._core else "",
            "navigation": NAVIGATION,
            "section": self.section,
            "has_session": self.has_session,
            "csrf": self._csrf,
            "flash": flash,
            "flash_tone": "good" if tone == "good" else "warn",
            "error": error,
        }
        response = await rendering.html(view.template, frame | dict(view.values), status_of(error) if error else 200)
        if self._csrf != self.cookie("csrf"):
            self._set_cookie(response, "csrf", self._csrf)
        if message:
            self._set_cookie(response, "message", "")
        return response

    def _set_cookie(self, response: web.Response, name: str, value: str) -> None:
        """Set a cookie until the browser closes, or delete it if `value` is empty."""
        name, age = self._prefix + name, None if value else 0
        response.set_cookie(name, value, max_age=age, secure=self._is_secure, httponly=True, samesite="Lax")
