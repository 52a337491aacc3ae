"""A service that only speaks HTTP: it receives orders and answers transaction checks. See docs/guides/webhooks.md."""

import sqlite3
from contextlib import closing
from pathlib import Path

from cloudevents.core.base import BaseCloudEvent
from cloudevents.core.bindings.http import HTTPMessage, from_http_event
from fastapi import FastAPI, HTTPException, Request
from standardwebhooks import Webhook, WebhookVerificationError

SIGNATURES = Webhook(Path("webhook.secret").read_text().strip())
TABLES = """
CREATE TABLE IF NOT EXISTS handled (id TEXT PRIMARY KEY);
CREATE TABLE IF NOT EXISTS invoices (amount INTEGER);
CREATE TABLE IF NOT EXISTS tallymq_txn (txn_id TEXT PRIMARY KEY, state INTEGER, created_ms INTEGER);
"""
INSERT_FENCE = "INSERT INTO tallymq_txn VALUES (?, 2, strftime('%s') * 1000) ON CONFLICT (txn_id) DO NOTHING"

app = FastAPI()
with closing(sqlite3.connect("shop.db")) as setup:
    setup.executescript(TABLES)


async def verified(request: Request) -> BaseCloudEvent:
    body, headers = await request.body(), dict(request.headers)
    try:
        SIGNATURES.verify(body, headers)
    except WebhookVerificationError, ValueError:
        raise HTTPException(401) from None
    return from_http_event(HTTPMessage(headers, body))


@app.post("/orders", status_code=204)
async def bill(request: Request) -> None:
    order = (await verified(request)).get_data()
    with closing(sqlite3.connect("shop.db")) as db, db:
        if db.execute("INSERT OR IGNORE INTO handled VALUES (?)", [request.headers["webhook-id"]]).rowcount:
            db.execute("INSERT INTO invoices VALUES (:amount)", order)


@app.post("/checks")
async def check(request: Request) -> dict[str, str]:
    txn_id = (await verified(request)).get_subject()
    with closing(sqlite3.connect("shop.db")) as db, db:
        db.execute(INSERT_FENCE, [txn_id])
        (state,) = db.execute("SELECT state FROM tallymq_txn WHERE txn_id = ?", [txn_id]).fetchone()
    return {"decision": "commit" if state == 1 else "rollback"}
