"""RocksDB runs with our options, as its own LOG file reports them."""

import re

from tallymq.raftlog.storage.rocks import RocksSettings, RocksStore


def logged_options(folder, *, create, **settings):
    RocksStore(folder, create=create, settings=RocksSettings(**settings)).close()
    text = re.sub(r"0x[0-9a-f]+", "", (folder / "LOG").read_text())
    options = dict(re.findall(r"(?m)(?:Options\.|^ +)([\w.\[\]]+) ?: (.*)", text))
    del options["create_if_missing"]
    return options


def test_every_opening_uses_the_options_that_it_is_given(tmp_path):
    first = logged_options(tmp_path, create=True)
    assert first["capacity"] == str(32 << 20)
    assert "CompactOnDeletionCollector" in first["table_properties_collectors"]
    assert logged_options(tmp_path, create=False) == first
    changed = logged_options(tmp_path, create=False, block_cache_bytes=16 << 20, write_buffer_bytes=8 << 20)
    assert (changed["capacity"], changed["write_buffer_size"]) == (str(16 << 20), str(8 << 20))
