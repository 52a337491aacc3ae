"""Plans the tenants, and the users with their keys, grants and quotas."""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from difflib import get_close_matches
from functools import partial

from tallymq._shared.slips import futile_grant, slips_of
from tallymq.admin import Account, AuthStatus, Grant, User
from tallymq.cli.apply.files import KEYS_MAX, TENANT_OPTIONS, USER_OPTIONS, Settings
from tallymq.cli.apply.plan import Change, Phase, Plan, Step, changes_of, differing
from tallymq.cli.command import Run
from tallymq.cli.failure import Failure
from tallymq.cli.progress import tracking
from tallymq.cli.values import length
from tallymq.proto.refusals import Error

GRANTS_MAX = 100
_ADMINISTRATOR = Grant("administer", "cluster")
_DECLARED_KINDS = {"topic": "topic", "consumer_group": "group", "tenant": "tenant"}
_REVOKES = "revokes access"


def plan_tenants(run: Run, plan: Plan, declared: dict[str, Settings]) -> None:
    """Add the steps that create tenants or change their quotas."""
    found: dict[str, Account] = {}
    # Files without tenants need no right to see them, and no server that has them.
    with suppress(*() if declared else (Failure,)):
        found = {each.name: each for each in run.reader.list_tenants()}
    plan.note_names("tenant", declared, found)
    for name, wanted in declared.items():
        tenant = found.get(name)
        plan.warnings += slips_of(f"Tenant {name}", wanted, tenant.usage if tenant else None)
        current = asdict(tenant.quotas) if tenant else None
        changed = differing(wanted, current)
        if changed or current is None:
            call = run.writer.update_tenant if current else run.writer.create_tenant
            changes = changes_of(TENANT_OPTIONS, changed, current)
            action = "update" if current else "create"
            plan.steps.append(Step(Phase.TENANTS, action, "tenant", name, changes, partial(call, name, **changed)))


def plan_users(run: Run, plan: Plan, declared: dict[str, Settings]) -> None:
    """Add the steps that make the named users' keys and grants exact. All other kinds must have been planned."""
    found: dict[str, User] = {}
    with suppress(*() if declared else (Failure,)):
        found = {each.name: each for each in run.reader.list_users()}
    plan.note_names("user", declared, found)
    if not declared:
        return
    caller = run.reader.auth_status()
    with tracking(run.printer, "Comparing the users", declared.items()) as tracked:
        for name, wanted in tracked:
            user = found.get(name) or _require_absent(run, name)
            _plan_keys(run, plan, user, wanted)
            _plan_grants(run, plan, user, wanted["grants"])
            _plan_quotas(run, plan, caller, user, wanted)
    _check_key_ids(plan, declared, found.values())
    _check_lockout(plan, caller, declared, found)


def _require_absent(run: Run, name: str) -> User:
    """Return an empty user. Raises Failure if the list lacked the name because the caller may not manage it."""
    try:
        return run.reader.describe_user(name)
    except Failure as failure:
        if failure.name != Error.UNKNOWN_USER:
            raise
    return _absent(name)


def _absent(name: str) -> User:
    return User(name=name, created_time=None, keys=(), grants=(), suspended_time=None)


def _add(plan: Plan, phase: Phase, action: str, user: User, changes: list[Change], call: Callable[[], object]) -> None:
    plan.steps.append(Step(phase, action, "user", user.name, changes, call))


def _plan_keys(run: Run, plan: Plan, user: User, wanted: Settings) -> None:
    now = datetime.now(UTC)
    existing = {key.key_id for key in user.keys}
    expired = {key.key_id for key in user.keys if key.expires_time and key.expires_time <= now}
    # Where keys must go early, the expired ones go first.
    unwanted = sorted(existing - wanted["keys"].keys(), key=lambda key_id: (key_id not in expired, key_id))
    count = len(existing)
    is_new_user = user.created_time is None

    def revoke(phase: Phase, key_id: str) -> None:
        change = Change("key", key_id, None, _REVOKES)
        _add(plan, phase, "remove", user, [change], partial(run.writer.delete_user_key, user.name, key_id))

    for key_id, sha256 in wanted["keys"].items():
        if key_id in expired:
            plan.warnings.append(f"The key {key_id} of {user.name} has expired.")
        if key_id in existing:
            continue
        if not sha256:
            plan.refusals.append(f"user {user.name} has no key {key_id}, and the file has no hash of it.")
        if count == KEYS_MAX:
            revoke(Phase.KEYS, unwanted.pop(0))
            count -= 1
        lifetime = {name: value for name, value in wanted.items() if name == "expires_ms"}
        changes = [Change("key", None, key_id), *changes_of(USER_OPTIONS, lifetime, None)]
        expires_after = length(wanted.get("expires_ms"))
        add = partial(run.writer.add_hashed_key, user.name, key_id, sha256, expires_after=expires_after)
        _add(plan, Phase.KEYS, "create", user, changes, partial(add, is_new_user=is_new_user))
        count += 1
        is_new_user = False
    for key_id in unwanted:
        revoke(Phase.REVOCATIONS, key_id)


def _grant_text(grant: Grant) -> str:
    return f"{grant.permission} on {grant.kind.replace('_', ' ')} {grant.pattern}".rstrip()


def _plan_grants(run: Run, plan: Plan, user: User, wanted: Collection[Grant]) -> None:
    for kind, pattern in sorted({(grant.kind, grant.pattern) for grant in wanted}):
        if futile := futile_grant(user.name, kind, pattern):
            plan.warnings.append(futile)
        elif kind in _DECLARED_KINDS:
            plan.warn_if_unknown(f"A grant of {user.name}", _DECLARED_KINDS[kind], pattern)
        elif kind == "producer_group":
            _warn_of_producer_group(plan, user.name, pattern)
    missing = sorted(set(wanted).difference(user.grants))
    unwanted = sorted(set(user.grants).difference(wanted))
    if len(user.grants) + len(missing) > GRANTS_MAX:
        plan.refusals.append(f"user {user.name} would have over {GRANTS_MAX} grants, with those that are to go.")
    if missing:
        changes = [Change("grant", None, _grant_text(each)) for each in missing]
        _add(plan, Phase.GRANTS, "create", user, changes, partial(run.writer.add_grants, user.name, missing))
    if unwanted:
        changes = [Change("grant", _grant_text(each), None, _REVOKES) for each in unwanted]
        _add(plan, Phase.REVOCATIONS, "remove", user, changes, partial(run.writer.remove_grants, user.name, unwanted))


def _warn_of_producer_group(plan: Plan, name: str, pattern: str) -> None:
    """Nothing declares a producer group, but it usually has the name of its service's user or consumer group."""
    services = plan.known["user"] | plan.known["group"]
    if pattern not in services and not pattern.endswith("*"):
        for near in get_close_matches(pattern, services, n=1, cutoff=0.8):
            plan.warnings.append(f"A grant of {name} names the producer group {pattern}. Is {near} meant?")


def _plan_quotas(run: Run, plan: Plan, caller: AuthStatus, user: User, wanted: Settings) -> None:
    quotas = {name: value for name, value in wanted.items() if name not in ("keys", "grants", "expires_ms")}
    if not quotas:
        return
    if not wanted["keys"] and not wanted["grants"]:
        plan.warnings.append(f"{user.name} has quotas, but nothing declares a key or a grant for it.")
    account = run.reader.describe_user_quotas(user.name)
    plan.warnings += slips_of(f"User {user.name}", quotas, account.usage)
    current = asdict(account.quotas)
    is_new = not user.keys and not user.grants and bool(wanted["keys"] or wanted["grants"])
    # A new user gets the default quotas with its first key or grant, so it needs all of its own.
    if changed := differing(quotas, None if is_new else current):
        # This step would fail at each repeat, and the revocations come after it.
        if caller.mode != "off" and _ADMINISTRATOR not in caller.grants:
            plan.refusals.append(f"user {user.name}: only an administrator of the cluster may change quotas.")
        changes = changes_of(USER_OPTIONS, changed, None if is_new else current)
        _add(plan, Phase.GRANTS, "update", user, changes, partial(run.writer.update_user_quotas, user.name, **changed))


def _check_key_ids(plan: Plan, declared: dict[str, Settings], found: Iterable[User]) -> None:
    owners = {(key.key_id, user.name) for user in found for key in user.keys}
    owners |= {(key_id, name) for name, wanted in declared.items() for key_id in wanted["keys"]}
    for key_id, count in sorted(Counter(key_id for key_id, _name in owners).items()):
        if count > 1:
            plan.refusals.append(f"the key {key_id} would belong to {count} users. Make a key for each.")


def _check_lockout(plan: Plan, status: AuthStatus, declared: dict[str, Settings], found: dict[str, User]) -> None:
    """Refuse a plan after which the caller could not repeat it, or no administrator could sign in."""
    if caller := declared.get(status.principal or ""):
        own_keys = {key.key_id for each in found.values() if each.name == status.principal for key in each.keys}
        if status.credential in own_keys - caller["keys"].keys():
            plan.refusals.append(f"this command runs with the key {status.credential}, which the plan revokes.")
        lost = [each for each in status.grants if each.permission == "administer" and each not in caller["grants"]]
        if lost and _ADMINISTRATOR not in caller["grants"]:
            plan.refusals.append(f"this command runs as {status.principal}, who would lose {_grant_text(lost[0])}.")
    had_administrator = any(_stays_administrator(name, None, user) for name, user in found.items())
    names = declared.keys() | found.keys()
    if had_administrator and not any(_stays_administrator(name, declared.get(name), found.get(name)) for name in names):
        plan.refusals.append("no administrator would be left who has a key that never expires.")


def _stays_administrator(name: str, wanted: Settings | None, user: User | None) -> bool:
    """Apply the server's rule for the last administrator to a user, as the plan leaves it."""
    user = user or _absent(name)
    lasts = {key.key_id: key.expires_time is None for key in user.keys}
    if wanted is None:
        grants: Collection[Grant] = user.grants
        has_lasting_key = any(lasts.values())
    else:
        grants = wanted["grants"]
        has_lasting_key = any(lasts.get(key_id, "expires_ms" not in wanted) for key_id in wanted["keys"])
    return has_lasting_key and _ADMINISTRATOR in grants and not user.suspended_time and "/" not in name
