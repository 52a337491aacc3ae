"""`tallymq backup list`, `verify` and `prune` on stored backups, without a server."""

import hashlib
import sys
import time
from pathlib import Path

import pytest

from tallymq._shared.backup.errors import BackupError
from tallymq._shared.backup.lock import EXPIRY_S, Lock
from tallymq._shared.backup.manifest import Chunk, Clock, Manifest, ShardBackup, decode_manifest, encode_manifest
from tallymq._shared.backup.ordering import next_time_ms
from tallymq._shared.backup.repository import Repository
from tallymq._shared.backup.storage import Directory, open_storage
from tallymq.proto.backup_records import Body, decode_bodies, decode_pairs, encode_body, encode_pair


def digest(content):
    return hashlib.sha256(content).hexdigest()


@pytest.fixture
def repository(tmp_path, monkeypatch):
    """Backups from 30, 20 and 10 days ago in the working directory. Each has its own chunk and a shared one."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("os.fsync", lambda _: None)
    repository = Repository(open_storage("."))
    for days in (30, 20, 10):
        chunks = {Chunk(digest(each), len(each)): each for each in (b"shared", b"%d" % days)}
        for chunk, content in chunks.items():
            repository.write_chunk(chunk, content)
        time_ms = int(time.time() - days * 86_400) * 1_000
        repository.write_manifest(Manifest("tests", "1", time_ms, [ShardBackup(1, 1, 1, 9, list(chunks), [])]))
    return repository


@pytest.fixture
def backup(bare_cli, repository):
    return lambda line: bare_cli("backup", *line.split(), "-o", "json")


@pytest.mark.parametrize(
    ("options", "kept"),
    [
        ("--keep 1", 1),
        ("--keep 9", 3),
        ("--keep-within 25d", 2),
        ("--keep-within 0", 1),
        ("--keep 2 --keep-within 1d", 2),
    ],
)
def test_prune_keeps_the_chosen_backups_and_only_their_chunks(backup, repository, options, kept):
    ids = repository.ids()
    Path("chunks/notes.txt").write_text("not ours")
    Path(f"chunks/{digest(b'')}.a1_b.draft").write_text("torn")
    planned = backup(f"prune . {options} --dry-run").data
    assert repository.ids() == ids
    assert backup(f"prune . {options} --yes").data == planned | {"dry_run": False}
    assert [each["id"] for each in backup("verify . --all").data] == ids[-kept:]
    assert (len(repository.chunk_sizes()), Path("chunks/notes.txt").exists()) == (kept + 1, True)


def add_backup(repository, *, in_days, index, ahead_days=None):
    """Add an empty backup and return its ID. Without `ahead_days`, write it as versions before 0.5.0 do."""
    now_ms = int(time.time() + in_days * 86_400) * 1_000
    clock = None if ahead_days is None else Clock(now_ms, ahead_days * 86_400_000)
    time_ms = next_time_ms(repository.ids(), now_ms) if clock else now_ms
    manifest = Manifest("tests", "1", time_ms, [ShardBackup(index, 1, 1, 9, [], [])], clock)
    repository.write_manifest(manifest)
    return manifest.id


def test_a_backup_that_an_earlier_version_dated_in_the_future_is_ordered_by_its_progress(backup, repository):
    future = add_backup(repository, in_days=40, index=2)
    latest = add_backup(repository, in_days=0, index=3)
    assert repository.ids()[-2:] == [future, latest]
    assert future in backup("prune . --keep 1 --yes").data["deleted"]
    assert repository.find() == latest


def test_a_backup_of_a_recreated_cluster_is_the_latest_despite_less_progress(repository):
    add_backup(repository, in_days=40, index=9)
    assert add_backup(repository, in_days=0, index=1, ahead_days=0) == repository.find()


def test_a_small_skew_of_clocks_does_not_demote_the_backup_of_a_restored_cluster(repository):
    add_backup(repository, in_days=-1, index=9)
    assert add_backup(repository, in_days=30 / 86_400, index=2) == repository.find()


@pytest.mark.parametrize(("ahead_days", "kept"), [(0, 2), (10, 3), (-10, 2)])
def test_a_jump_of_the_clock_does_not_age_backups(backup, repository, ahead_days, kept):
    add_backup(repository, in_days=0, index=2, ahead_days=ahead_days)
    assert backup("prune . --keep-within 15d --yes").data["kept"] == kept


def test_an_old_backup_with_a_damaged_manifest_is_pruned_by_its_id(backup, repository):
    oldest = repository.ids()[0]
    Path(f"backups/{oldest}.json").write_text("{")
    assert backup("prune . --keep-within 25d --yes").data["deleted"] == [oldest]


@pytest.mark.parametrize("deletions", range(4))
def test_an_interrupted_prune_leaves_complete_backups(backup, repository, monkeypatch, deletions):
    delete, allowed = Directory.delete, iter(range(deletions))

    def interrupted(self, name):
        if next(allowed, None) is None:
            raise KeyboardInterrupt
        delete(self, name)

    with monkeypatch.context() as patch:
        patch.setattr(Directory, "delete", interrupted)
        assert backup("prune . --keep 1 --yes").code == 130
    assert backup("verify . --all").code == backup("prune . --keep 1 --yes").code == 0
    assert len(repository.chunk_sizes()) == 2


@pytest.mark.parametrize("content", [None, b"", b"11", b"100"])
def test_verify_names_a_damaged_or_missing_chunk(backup, repository, content):
    path = Path("chunks", digest(b"10"))
    path.unlink() if content is None else path.write_bytes(content)
    done = backup("verify . --all")
    assert (done.code, done.error["name"], path.name in done.error["message"]) == (7, "BACKUP_DAMAGED", True)
    assert [each["id"] for each in done.data] == repository.ids()[:2]


@pytest.mark.parametrize("file", ["backups/{}.json", "chunks/" + digest(b"10")])
def test_prune_does_not_give_up_good_backups_for_a_truncated_one(backup, repository, file):
    ids = repository.ids()
    Path(file.format(ids[-1])).write_text("{")
    assert backup("prune . --keep 1 --yes").error["name"] == "BACKUP_DAMAGED"
    assert backup(f"prune . --backup {ids[-1]} --yes").code == 0
    assert [each["id"] for each in backup("list .").data] == ids[:2]


def test_any_changed_byte_of_a_manifest_is_detected(repository):
    manifest = repository.read_manifest(repository.find())
    content = encode_manifest(manifest)
    for at, byte in enumerate(content):
        for changed in (content[:at], *(content[:at] + bytes([byte ^ bit]) + content[at + 1 :] for bit in (1, 128))):
            with pytest.raises(BackupError):
                decode_manifest(changed, manifest.id)
    with pytest.raises(BackupError, match="has format 2"):
        decode_manifest(b'{"format": 2}', manifest.id)


def test_a_truncated_record_is_rejected():
    for decode, record in ((decode_pairs, encode_pair(b"k", b"v")), (decode_bodies, encode_body(Body(1, 2, 3, b"b")))):
        for length in range(1, len(record)):
            with pytest.raises(ValueError, match="inside a record"):
                list(decode(record[:length]))


def test_create_and_prune_exclude_each_other_until_a_lock_expires(backup, repository):
    with Lock(repository.storage, "prune"), pytest.raises(BackupError, match="prune` holds"):
        Lock(repository.storage, "create").__enter__()
    with Lock(repository.storage, "create") as lock:
        assert backup("prune . --keep 1 --yes").error["name"] == "BACKUP_LOCKED"
        (file,) = Path("locks").iterdir()
        file.write_text(str(int(time.time()) - EXPIRY_S))
        assert backup("prune . --keep 1 --yes").code == 0
        with pytest.raises(BackupError, match="lost its lock"):
            lock.renew(force=True)


def test_bad_input_is_explained_and_changes_nothing(backup, monkeypatch):
    monkeypatch.setitem(sys.modules, "s3fs", None)
    files = sorted(Path().rglob("*"))
    for line, text in {
        "prune .": "what to keep",
        "prune . --keep 1": "--yes",
        "prune typo --keep 1 --yes": "no backups at typo",
        "verify . --backup ../x": "the latest is",
        "create . --max-rate 50": "less than 1MB/s",
        "list s3:/bucket": "s3://BUCKET/PREFIX",
        "list s3://key:hunter2@bucket": "without credentials",
        "list s3://bucket": "pip install s3fs",
        f"list chunks/{digest(b'10')}": "Not a directory",
    }.items():
        done = backup(line)
        assert (text in done.error["message"], "hunter2" in done.err) == (True, False), line
    assert sorted(Path().rglob("*")) == files


def test_only_the_owner_can_read_a_backup(repository):
    assert {path.stat().st_mode & 0o77 for path in Path().rglob("*")} == {0}
