"""The RocksDB adapter: one column family, RocksDB's own WAL disabled, and explicit options at every open.

The node's log replays whatever was not flushed, so a write does no disk I/O. Reads are not cached here: a point read
measures 2-3 microseconds, which a cache in Python would hardly beat.

RocksDB stalls if it has no space to compact, and then nothing could be trimmed either. Its buffers and first level are
sized so that the largest compaction fits into half of the default `free_bytes_min`.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from weakref import WeakSet

from rocksdict import (
    BlockBasedIndexType,
    BlockBasedOptions,
    BottommostLevelCompaction,
    Cache,
    ChecksumType,
    CompactOptions,
    DBCompressionType,
    Options,
    Rdict,
    RdictIter,
    ReadOptions,
    WriteBatch,
    WriteOptions,
)

from tallymq.raftlog.errors import StoreFailed, StoreFull, TooManyTombstones
from tallymq.raftlog.storage import system_calls
from tallymq.raftlog.storage.disk import synchronize_folder
from tallymq.raftlog.storage.store import Pair, StoreReader

_MIB = 1 << 20
_METADATA_BLOCK_BYTES = 4096
_WRITE_BUFFER_BYTES = 32 * _MIB
_UNMERGED_FILES = 4
_FIRST_LEVEL_BYTES = 64 * _MIB
MERGE_BYTES_MAX = _UNMERGED_FILES * _WRITE_BUFFER_BYTES + _FIRST_LEVEL_BYTES
"""Approximate peak temporary space of one compaction.

The first level's compaction reads all flushed files, each at most a write buffer, and the files they overlap one level
down. It needs more only if compaction is behind.
"""
_DELETED_WINDOW = 32_768
"""Sliding window of the deletion collector, in keys.

Scanning a window that is half tombstones takes 2.5 ms. With a quarter of this, even quiet nodes would compact after
every flush.
"""

# The error text of rocksdict 0.3.29 when a `no_slowdown` write meets a stall. A test provokes it.
_STALLED = "Write stall"
_NO_SPACE = "No space left"
_PASSED = "Too many internal keys skipped"


@dataclass(frozen=True, kw_only=True)
class RocksSettings:
    """Memory limits in bytes, and the number of level-0 files at which writes stall."""

    write_buffer_bytes: int = _WRITE_BUFFER_BYTES
    write_buffer_count: int = 4
    block_cache_bytes: int = 32 * _MIB
    unmerged_files_stall: int = 64


class RocksStore:
    """A `Store` on RocksDB. Raises StoreFull if the disk is full and StoreFailed for any other failure."""

    def __init__(self, folder: Path, *, create: bool, settings: RocksSettings | None = None) -> None:
        """Open the store in `folder`. It must exist unless `create` is set, so a wrong path never looks empty."""
        if not create and not (folder / "CURRENT").exists():
            raise StoreFailed(f"There is no store in {folder}, though the node was set up before.")
        self._options = WriteOptions()
        self._options.no_slowdown = True
        # This is a property, despite rocksdict's stub. Calling it leaves RocksDB's WAL enabled.
        self._options.disable_wal = True  # type: ignore[method-assign,assignment]
        self._readers: WeakSet[_RocksReader] = WeakSet()
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._folder = folder
        options = _options(create, settings or RocksSettings())
        try:
            # Without `column_families`, rocksdict reloads each family's options from the OPTIONS file of the last run,
            # which has neither the block cache nor the deletion collector.
            self._database: Rdict | None = Rdict(str(folder), options=options, column_families={"default": options})
        except Exception as error:
            raise _failure("open", error) from error
        # Bound once, because each transaction makes about a dozen point reads.
        self._get: Callable[[bytes], bytes | None] = self._database.get

    def get(self, key: bytes) -> bytes | None:
        """Read one key."""
        try:
            return self._get(key)
        except Exception as error:
            raise _failure("read", error) from error

    def range(self, start: bytes, end: bytes, limit: int, tombstones_max: int = 0) -> list[tuple[bytes, bytes]]:
        """Iterate and check the iterator's status, because `items()` would end silently at a damaged block."""
        bounds = ReadOptions()
        bounds.set_iterate_upper_bound(end)
        if tombstones_max:
            bounds.set_max_skippable_internal_keys(tombstones_max)
        try:
            iterator = self._open().iter(bounds)
        except Exception as error:
            raise _failure("read", error) from error
        return _read(iterator, start, end, limit)

    def write(self, pairs: Iterable[Pair]) -> bool:
        """Write one batch to the memtable. Return False at once if RocksDB would block.

        Also returns False after a flush has failed for lack of space, until RocksDB finds space again.
        """
        batch = WriteBatch(raw_mode=True)
        for key, value in pairs:
            if value is None:
                batch.delete(key)
            else:
                batch.put(key, value)
        return self._write(batch)

    def delete_range(self, start: bytes, end: bytes) -> bool:
        """Write one range tombstone. Compaction later removes the keys that it covers."""
        if start >= end:
            return True
        batch = WriteBatch(raw_mode=True)
        batch.delete_range(start, end)
        return self._write(batch)

    def snapshot(self, end: bytes, tombstones_max: int = 0) -> StoreReader:
        """Create an iterator, which sees the current state for as long as it lives. Nothing is copied.

        rocksdict's own snapshots do not work for this: in 0.3.29 their iterators read the latest state.
        """
        options = ReadOptions()
        options.set_iterate_upper_bound(end)
        options.set_max_skippable_internal_keys(tombstones_max)
        try:
            reader = _RocksReader(self._open().iter(options), end)
        except Exception as error:
            raise _failure("read", error) from error
        self._readers.add(reader)
        return reader

    def _write(self, batch: WriteBatch) -> bool:
        try:
            self._open().write(batch, self._options)
        except Exception as error:
            if _STALLED in str(error) or _NO_SPACE in str(error):
                return False
            raise _failure("write", error) from error
        return True

    def flush(self) -> None:
        """Write the memtable to a synced file. Releases the GIL."""
        try:
            self._open().flush(wait=True)
            if system_calls.F_FULLFSYNC is not None:
                # RocksDB may have been built to use plain fsync. Empty the drive's cache before the log is trimmed.
                synchronize_folder(self._folder)
        except Exception as error:
            raise _failure("flush", error) from error

    def compact(self, start: bytes, end: bytes) -> None:
        """Rewrite the files with keys in a range, without their deleted values. Blocks, and releases the GIL.

        The old files remain until the `readers` that were open meanwhile are closed. `start` must not be in use.
        """
        options = CompactOptions()
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force())
        # RocksDB skips a range without keys, which would look like a failure below.
        self.write([(start, None)])
        self.flush()
        old = self._files_in(start, end)
        self._open().compact_range(start, end, options)
        # The call reports no error, and RocksDB skips a compaction for which it has no space.
        if old & self._files_in(start, end):
            raise StoreFull("The store could not rewrite its files. Free some space.")

    def _files_in(self, start: bytes, end: bytes) -> set[str]:
        files = self._open().live_files()
        return {file["name"] for file in files if file["start_key"] < end and start <= file["end_key"]}

    @property
    def size_bytes(self) -> int:
        """The size of the data files, including those that only snapshots still read. This does no disk I/O."""
        return self._open().property_int_value("rocksdb.total-sst-files-size") or 0

    def readers(self) -> set[StoreReader]:
        """Return the open snapshots."""
        return {reader for reader in self._readers if reader.is_open}

    def close(self) -> None:
        """Flush and close."""
        for reader in list(self._readers):
            reader.close()
        if self._database is not None:
            database, self._database, self._get = self._database, None, _refuse
            try:
                database.close()
            except Exception as error:
                raise _failure("close", error) from error

    def _open(self) -> Rdict:
        if self._database is None:
            raise StoreFailed("The store is closed.")
        return self._database


class _RocksReader:
    """A `StoreReader`. RocksDB retains the files that it reads while it is open."""

    def __init__(self, iterator: RdictIter, end: bytes) -> None:
        self._iterator: RdictIter | None = iterator
        # Keep this object alive: the iterator's upper bound points into it, and rocksdict 0.3.29 holds no reference. If
        # it were freed, iteration would silently stop at an arbitrary key.
        self._end = end

    @property
    def is_open(self) -> bool:
        """Whether the reader still retains its files."""
        return self._iterator is not None

    def get(self, key: bytes) -> bytes | None:
        """Read one key from the snapshot."""
        found = self.range(key, key + b"\0", 1)
        return found[0][1] if found else None

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Read pairs from the snapshot."""
        if self._iterator is None:
            raise StoreFailed("The store reader is closed.")
        return _read(self._iterator, start, end, limit)

    def close(self) -> None:
        """Release the iterator and its files."""
        self._iterator = None


def _read(iterator: RdictIter, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
    pairs: list[tuple[bytes, bytes]] = []
    if start >= end or limit <= 0:
        return pairs
    try:
        iterator.seek(start)
        while iterator.valid():
            key = iterator.key()
            if key >= end:
                break
            pairs.append((key, iterator.value()))
            if len(pairs) == limit:
                # Do not advance: reaching the next key could mean skipping millions of tombstones.
                break
            iterator.next()
        iterator.status()
    except Exception as error:
        raise _failure("read", error) from error
    return pairs


def _options(create: bool, settings: RocksSettings) -> Options:
    table = BlockBasedOptions()
    table.set_block_cache(Cache(settings.block_cache_bytes))
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_bloom_filter(10, False)
    # Partition the index and filters. The block cache is sharded, and a block larger than one cache shard is reread in
    # full for every key, which made reads 100 times slower in files with a million keys or more.
    table.set_index_type(BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_metadata_block_size(_METADATA_BLOCK_BYTES)
    table.set_pin_top_level_index_and_filter(True)
    table.set_format_version(5)
    table.set_checksum_type(ChecksumType.crc32c())
    options = Options(raw_mode=True)
    options.create_if_missing(create)
    options.set_block_based_table_factory(table)
    # Bodies are in the log, and clients compress them. Compression here would cost time and save little.
    options.set_compression_type(DBCompressionType.none())
    # The host flushes by log size and by time. These limits only bound memory if it does not.
    options.set_write_buffer_size(settings.write_buffer_bytes)
    options.set_max_write_buffer_number(settings.write_buffer_count)
    options.set_level_zero_file_num_compaction_trigger(_UNMERGED_FILES)
    options.set_level_zero_slowdown_writes_trigger(settings.unmerged_files_stall)
    options.set_level_zero_stop_writes_trigger(settings.unmerged_files_stall)
    options.set_soft_pending_compaction_bytes_limit(64 << 30)
    options.set_hard_pending_compaction_bytes_limit(256 << 30)
    # Without this, tombstones remain for hours, and the first seek into a queue-like range takes half a second after a
    # start or a state switch (later seeks use the empty-range cache). The cost is one compaction per flush on a busy
    # node, which the sizes below keep small.
    options.add_compact_on_deletion_collector_factory(_DELETED_WINDOW, _DELETED_WINDOW // 2, 0.0)
    # A compaction needs as much space as its input and frees none until it ends. With four times these sizes, one took
    # 300 MiB of a nearly full disk, and total writes doubled.
    options.set_target_file_size_base(16 * _MIB)
    options.set_max_bytes_for_level_base(_FIRST_LEVEL_BYTES)
    # This bounds only the deeper levels, not a compaction of the flushed files into the first level.
    options.set_max_compaction_bytes(MERGE_BYTES_MAX)
    options.set_max_background_jobs(2)
    options.set_max_open_files(512)
    options.set_bytes_per_sync(_MIB)
    options.set_paranoid_checks(True)
    options.set_keep_log_file_num(4)
    options.set_max_log_file_size(4 * _MIB)
    options.set_max_manifest_file_size(16 * _MIB)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options


def _refuse(_key: bytes) -> None:
    raise StoreFailed("The store is closed.")


def _failure(action: str, error: Exception) -> StoreFull | StoreFailed | TooManyTombstones:
    if isinstance(error, StoreFailed | StoreFull):
        return error
    if _PASSED in str(error):
        return TooManyTombstones(f"The store could not {action}: the range has too many tombstones.")
    if _NO_SPACE in str(error):
        return StoreFull(f"The disk is full: the store could not {action}. Free some space.")
    return StoreFailed(f"The store could not {action}: {error}")
