"""Sets the scene on a node in the test's process, and reads its pages."""

import html
import re

from tallymq.proto.access_keys import digest_of, generate_key


def words(page: str) -> str:
    """Return the text of a page's content."""
    content = re.sub(r"<.*?>", "", page.partition("<main")[2], flags=re.DOTALL)
    return " ".join(html.unescape(content).split())


async def add_user(http, name: str, *grants: str) -> str:
    """Return the key of a new user. A grant is "PERMISSION KIND [PATTERN]"."""
    key_id, secret = generate_key()
    address = f"/v1/users/{name.replace('/', '%2F')}"
    await http.ok(f"PUT {address}", json={"key_id": key_id, "secret_sha256": digest_of(secret).hex(), "secret": ""})
    if grants:
        listed = [dict(zip(("permission", "kind", "pattern"), each.split(), strict=False)) for each in grants]
        await http.ok(f"POST {address}/grant", json={"grants": listed})
    return f"{key_id}:{secret}"


def enforcing() -> dict[str, str]:
    """Return the body of the call that turns authorization on."""
    key_id, secret = generate_key()
    return {"mode": "enforcing", "administrator": "root", "key_id": key_id, "secret_sha256": digest_of(secret).hex()}


async def prepare(http, *messages: tuple[str, str], group: str = "shop") -> dict:
    """Prepare one transaction of messages, each given as its topic and key. It is not checked for an hour."""
    listed = [{"topic": topic, "key": key} for topic, key in messages]
    body = {"producer_group": group, "messages": listed, "check_after_ms": 3_600_000}
    return await http.ok("POST /v1/transactions", json=body)
