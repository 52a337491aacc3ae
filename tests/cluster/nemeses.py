"""All nemeses by name."""

from tests.cluster.nemesis import (
    ClockAhead,
    ClockBehind,
    FullDisk,
    Kill,
    KillAll,
    Nemesis,
    Pause,
    PowerCut,
    PowerCutAll,
    RollingRestart,
    SlowDisk,
)
from tests.cluster.nemesis_members import Member
from tests.cluster.nemesis_network import Bridge, Half, Loss, OneWay, Ring, SlowLink

ALL: tuple[type[Nemesis], ...] = (
    Kill,
    KillAll,
    Pause,
    PowerCut,
    PowerCutAll,
    Half,
    OneWay,
    Bridge,
    Ring,
    Loss,
    SlowLink,
    SlowDisk,
    FullDisk,
    ClockAhead,
    ClockBehind,
    RollingRestart,
    Member,
)
NEMESES: dict[str, type[Nemesis]] = {kind.name: kind for kind in ALL}


def chosen(names: str) -> list[type[Nemesis]]:
    """Return the nemeses in a comma-separated list, or all of them for "all". Raises KeyError."""
    return list(ALL) if names == "all" else [NEMESES[name] for name in names.split(",")]
