"""Hands the transactions of a database that is gone to its replacement, the way an operator does."""

from pathlib import Path

from sqlalchemy import Engine

from tests.compatibility import tables
from tests.compatibility.cli import Cli
from tests.compatibility.releases import VERSION_0_3, is_since
from tests.support.waiting import wait_for


def foreign_ids(engine: Engine) -> set[str]:
    """Return the ids of the other databases that this one's clients were asked about."""
    names = tables.column(engine, "SELECT producer_group FROM tallymq_relay WHERE producer_group LIKE 'foreign %'")
    return {name.split()[-1] for name in names}


def in_doubt(cli: Cli, group: str = "") -> list[str]:
    found = cli.run("transaction list --in-doubt", *(("--group", group) if group else ()))
    return [each["transaction_id"] for each in found]


def adopt(cli: Cli, engine: Engine) -> None:
    for former in foreign_ids(engine):
        cli.run("transaction adopt --yes", former, tables.plain_url(engine))


def adopt_until_decided(cli: Cli, engine: Engine, group: str = "") -> None:
    """Adopt databases and repeat the checks until no transaction is in doubt. The groups' clients must be running."""

    def is_decided() -> bool:
        adopt(cli, engine)
        if ids := in_doubt(cli, group):
            cli.call("transaction", "check", *ids)  # This fails for a transaction that was just decided.
        return not ids

    wait_for("the checks after an adoption", is_decided, pause_s=0.2)


def adopt_if_moved(archive: Path, cli: Cli, engine: Engine, group: str = "") -> None:
    """From 0.3.0 on, a half message names its SQLite file by path and inode, and a restored dump has neither.

    PostgreSQL and MariaDB must recognize their predecessor without an operator.
    """
    if engine.name == "sqlite" and is_since(archive, VERSION_0_3):
        adopt_until_decided(cli, engine, group)
