"""An operator's tasks from code: `operate.py tally://localhost:7070 /mnt/backups`."""

import sys

from tallymq import Tally
from tallymq.admin import AccessKey, Grant


def add_billing(tally: Tally) -> str:
    key = AccessKey.generate()
    tally.admin.create_user("billing", key)
    tally.admin.add_grants("billing", Grant.of_role("producer", "topic", "invoices*"))
    return key.credential


def problems(tally: Tally) -> list[str]:
    health = tally.admin.cluster_health()
    return [f"{each.message} {each.action}" for each in health.findings if each.severity == "problem"]


def back_up(tally: Tally, url: str) -> None:
    tally.admin.verify_backup(url, tally.admin.create_backup(url).backup.id)
    tally.admin.prune_backups(url, keep=7)


def main(url: str, backups: str) -> None:
    with Tally(url) as tally:
        with Tally(url, credential=add_billing(tally)) as billing:
            print("signed in as", billing.admin.auth_status().principal)
        print("problems:", problems(tally))
        back_up(tally, backups)
        print("backups:", len(tally.admin.list_backups(backups)))


if __name__ == "__main__":
    main(*sys.argv[1:])
