"""`tallymqd` with the limits of the endurance run."""

import sys

from tests.endurance import limits


def shrink_store() -> None:
    """Limit RocksDB's block cache and its own files, which take days to fill at a low rate."""
    from tallymq.raftlog.storage import rocks

    usual = rocks._options

    def small(create, _settings):
        options = usual(create, rocks.RocksSettings(block_cache_bytes=1 << 20))
        options.set_max_log_file_size(32 << 10)
        options.set_max_manifest_file_size(16 << 10)
        return options

    rocks._options = small


def grow_interned_strings() -> None:
    """Give Python's table of interned strings room for the whole run.

    pathlib interns the name of each new file. The table does not reuse the places of freed strings until it is rebuilt,
    and the first rebuild doubles it. That is one step of about 1 MiB at any time of the run, which looks like a leak.
    """
    names = [sys.intern(f"name-{number}") for number in range(100_000)]
    names.clear()


if __name__ == "__main__":
    grow_interned_strings()
    limits.shrink(limits.NODE)
    shrink_store()
    from tallymq.service.entry import main

    sys.exit(main())
