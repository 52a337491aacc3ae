"""Which features and faults a seed enables, and its schedule of actions and faults."""

from dataclasses import dataclass
from random import Random

from tallymq.txn.model.types import MACHINE_VERSION_MIN
from tests.simulator.shape import SECOND_US, Fault
from tests.simulator.swarm.actions import ACTIONS, ALWAYS, FEATURES
from tests.simulator.swarm.actions.client import KEYED, PLAIN, RANKED
from tests.simulator.swarm.faults import FAULTS, NAMES

BEGIN_US = SECOND_US
"""By then the shards have leaders, and the topics exist."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The settings of one run."""

    features: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    topics: tuple[str, ...] = (KEYED, PLAIN)
    groups: tuple[str, ...] = ("first",)
    chaos_us: int = 5 * SECOND_US
    per_second_min: float = 0.0
    """The least rate of an action, for a test that waits for the rare ones."""
    first_tenant_us: int = 0
    """No tenant exists before this time. The shards begin to count their usage with the first one."""
    old_version: int = 0
    """If set, the state machine version that the last node supports until it is upgraded."""

    @property
    def holds_upgrade(self) -> bool:
        """Whether the last node has the setting `hold_upgrades` once it is upgraded."""
        return bool(self.old_version) and not {"go back", "finish upgrade"}.isdisjoint(self.faults)


def draw_plan(seed: int) -> Plan:
    """Return the plan of a seed. Each feature and fault has its own random stream, so a new one changes no other."""
    chance = Random(f"plan {seed}")
    share = chance.choice((0.25, 0.5, 0.75))
    faults = tuple(name for name in FAULTS if Random(f"{name} {seed}").random() < 0.4)
    return Plan(
        features=tuple(name for name in FEATURES if Random(f"{name} {seed}").random() < share),
        faults=faults,
        topics=chance.choice(((KEYED,), (PLAIN,), (KEYED, PLAIN), (KEYED, PLAIN), (KEYED, RANKED))),
        groups=chance.choice((("first",), ("first", "acme/second"))),
        chaos_us=chance.choice((5, 5, 8)) * SECOND_US,
        first_tenant_us=chance.choice((0, 0, 3)) * SECOND_US,
        old_version=MACHINE_VERSION_MIN if "upgrade" in faults else 0,
    )


def draw_schedule(seed: int, plan: Plan) -> list[Fault]:
    """Return the actions and faults of a run. Each has its own seed, so the reduction can drop any of them."""
    rates = {
        name: max(action.per_second, plan.per_second_min)
        for name, action in ACTIONS.items()
        if action.feature in (ALWAYS, *plan.features)
    }
    schedule = []
    for kind, per_second in (rates | {name: FAULTS[name] for name in plan.faults if FAULTS[name]}).items():
        chance, at_us = Random(f"schedule {kind} {seed}"), BEGIN_US
        per_us = per_second * chance.choice((0.5, 1, 2)) / SECOND_US
        while (at_us := at_us + int(chance.expovariate(per_us))) < plan.chaos_us:
            nodes, for_us = tuple(chance.sample(NAMES, len(NAMES))), chance.randrange(50_000, 2 * SECOND_US)
            schedule.append(Fault(at_us, kind, nodes, for_us, chance.randrange(1, 12), chance.getrandbits(32)))
    return sorted(schedule, key=lambda event: event.at_us)
