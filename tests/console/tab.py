"""Drives the console without a browser, for a node in the test's process."""

import html
import re
from urllib.parse import unquote, urlencode

from tallymq.service.fronts.http.console.visit import url

FORM = {"Content-Type": "application/x-www-form-urlencoded"}


class Tab:
    """Keeps cookies, and follows no redirect."""

    def __init__(self, http) -> None:
        self.http, self.cookies = http, {}

    async def send(self, line, headers=(), **options):
        cookie = {"Cookie": "; ".join(f"{name}={value}" for name, value in self.cookies.items())}
        reply = await self.http.send(line, headers=cookie | dict(headers), allow_redirects=False, **options)
        self.cookies |= dict(each.split(";")[0].split("=", 1) for each in reply.headers.getall("Set-Cookie", ()))
        return reply

    async def text(self, address):
        reply = await self.send(f"GET {address}")
        assert reply.status == 200, reply
        return reply.body.decode()

    async def post(self, address, headers=(), **fields):
        token = re.search(r'name="csrf" value="(.*?)"', await self.text(url("login")))[1]
        return await self.send(f"POST {address}", FORM | dict(headers), data=urlencode({"csrf": token, **fields}))

    async def walk(self, address, pattern, label):
        """Return the matches of a pattern on each page, following the link with this label."""
        found = []
        while address:
            text = await self.text(address)
            found.append(re.findall(pattern, text))
            address = (link := re.search(rf'href="([^"]*)">{label}<', text)) and html.unescape(link[1])
        return found

    async def form(self, address, headers=()):
        """Open an action, and return its form as a browser would send it."""
        return Form(self, await self.send(f"GET {address}", headers))

    @property
    def flash(self):
        """The message that the next page shows, after its tone and a colon."""
        return unquote(next(value for name, value in self.cookies.items() if name.endswith("_message")))


class Form:
    """The reply to an action's request. `fields` has the inputs of its form, if it has one."""

    def __init__(self, tab, reply) -> None:
        self.tab = tab
        self.reply = reply
        self._page = reply.body.decode().partition("<main")[2]
        self.text = " ".join(html.unescape(re.sub(r"<.*?>", "", self._page, flags=re.DOTALL)).split())
        inputs = re.findall(r'<input(?![^>]*checkbox)[^>]* name="(\w+)"[^>]* value="(.*?)"', self._page)
        self.fields = {name: html.unescape(value) for name, value in inputs}

    async def submit(self, **typed):
        method, path = re.search(r'method="(\w+)" action="(.*?)"', self._page).groups()
        data = urlencode(self.fields | typed)
        if method == "get":
            return await self.tab.form(f"{path}?{data}")
        return Form(self.tab, await self.tab.send(f"POST {path}", FORM, data=data))


async def send(http, messages):
    listed = [{"topic": "orders", **each} for each in messages]
    return (await http.ok("POST /v1/messages", json={"messages": listed}))["message_ids"]


async def bury(http, count):
    while count:
        receipts = [each["receipt"] for each in await http.receive("max_messages=1000&wait_ms=30000")]
        await http.ok("POST /v1/nack", json={"receipts": receipts, "dead_letter": True})
        count -= len(receipts)
