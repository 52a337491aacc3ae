"""The epoch file keeps a half-written data directory from being used."""

import pytest

from tallymq.raftlog.errors import DirectoryRefused
from tallymq.raftlog.storage.epoch_file import EpochRecord, check_may_start, write_epoch


def test_a_node_starts_only_once_its_restore_has_finished(tmp_path):
    write_epoch(tmp_path, EpochRecord(7, unfinished="restore"))
    with pytest.raises(DirectoryRefused, match="`tallymqd restore` has not finished"):
        check_may_start(tmp_path, "node-1")
    write_epoch(tmp_path, EpochRecord(7))
    check_may_start(tmp_path, "node-1")
