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
from tests.cluster.nemesis_disks import HungDisk, ThrottledDisk
from tests.cluster.nemesis_flood import Flood
from tests.cluster.nemesis_members import Member
from tests.cluster.nemesis_network import Bridge, Half, Hidden, Loss, OneWay, Ring, SlowLink
from tests.cluster.nemesis_servers import CutOffGateway, KillGateway, KillSecondSite, PauseGateway
from tests.cluster.nemesis_silence import CutLink, NoPeers, SilentMachine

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
    Hidden,
    CutLink,
    SilentMachine,
    NoPeers,
    Loss,
    SlowLink,
    SlowDisk,
    ThrottledDisk,
    HungDisk,
    FullDisk,
    ClockAhead,
    ClockBehind,
    RollingRestart,
    Member,
    Flood,
)
NEMESES: dict[str, type[Nemesis]] = {kind.name: kind for kind in ALL}
PRODUCT: tuple[type[Nemesis], ...] = (
    *(Kill, KillAll, Pause, PowerCut, PowerCutAll, Half, OneWay, Bridge, FullDisk),
    *(KillGateway, PauseGateway, CutOffGateway, KillSecondSite),
)
PROFILES = {"engine": ALL, "product": PRODUCT}


def chosen(names: str, profile: str) -> list[type[Nemesis]]:
    """Return the nemeses of a profile in a comma-separated list, or all of them for "all". Raises KeyError."""
    kinds = {kind.name: kind for kind in PROFILES[profile]}
    return list(kinds.values()) if names == "all" else [kinds[name] for name in names.split(",")]
