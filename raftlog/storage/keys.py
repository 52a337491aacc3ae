"""The store's key layout. There is one column family, and a key's first byte gives its type.

Numbers are big-endian, so keys sort numerically.
"""

import struct

_SHARD_GENERATION = struct.Struct(">HI")
_SHARD_INDEX = struct.Struct(">HQ")
_SHARD_GENERATION_INDEX = struct.Struct(">HIQ")
_APPLIED_VALUE = struct.Struct(">QQ")
_INDEX_VALUE = struct.Struct(">Q")
_INDEX_STORAGE_ID_VALUE = struct.Struct(">QQ")

_CHECKPOINT = b"\x01"
_APPLIED = b"\x02"
_LOCATION = b"\x03"
_STATE_FORMAT = b"\x04"
_STAGE = b"\x05"
_CONFIGURATION = b"\x06"
_FIRST_LOCATION = b"\x07"
_SCRUB = b"\x08"
_DROPPED_ENTRIES = b"\x09"
_STATE = b"\x10"

STATE_PREFIX_LENGTH = 1 + _SHARD_GENERATION.size
INDEX_MAX = (1 << 64) - 1
GENERATION_MAX = (1 << 32) - 1


def checkpoint_key() -> bytes:
    """Return the key of the log checkpoint; see `wal.checkpoint`."""
    return _CHECKPOINT


def state_format_key() -> bytes:
    """Return the key of the state format version; see `apply.state_format`."""
    return _STATE_FORMAT


def applied_key(shard: int, generation: int = 0) -> bytes:
    """Return the key of the applied index of one generation of a shard's state; see `encode_applied`."""
    return _APPLIED + _SHARD_GENERATION.pack(shard, generation)


def applied_shard(key: bytes) -> int:
    """Return the shard in an applied key."""
    return int.from_bytes(key[1:3], "big")


def applied_range() -> tuple[bytes, bytes]:
    """Return the half-open range of all applied keys."""
    return _APPLIED, _LOCATION


def location_key(shard: int, index: int) -> bytes:
    """Return the key of an entry's location in the log; see `locations`."""
    return _LOCATION + _SHARD_INDEX.pack(shard, index)


def location_range(shard: int, first: int, last: int = INDEX_MAX) -> tuple[bytes, bytes]:
    """Return the range of a shard's location keys from `first` through `last`."""
    if last < INDEX_MAX:
        end = location_key(shard, last + 1)
    else:
        end = _LOCATION + (shard + 1).to_bytes(2, "big") if shard < 0xFFFF else _STATE_FORMAT
    return location_key(shard, first), end


def location_index(key: bytes) -> int:
    """Return the entry index in a location key."""
    return int(_SHARD_INDEX.unpack(key[1:])[1])


def first_location_key(shard: int) -> bytes:
    """Return the key of the index below which a shard has no locations; see `maintenance.entry_locations`."""
    return _FIRST_LOCATION + shard.to_bytes(2, "big")


def scrub_key() -> bytes:
    """Return the key of the scrub's progress; see `maintenance.scrubbing`."""
    return _SCRUB


def dropped_entries_key(shard: int) -> bytes:
    """Return the key of the entries that a shard's last reset dropped; see `wal.dropped_entries`."""
    return _DROPPED_ENTRIES + shard.to_bytes(2, "big")


def encode_index(index: int, storage_id: int = 0) -> bytes:
    """Return the value stored under `first_location_key`. It is valid only for the given storage ID."""
    return _INDEX_STORAGE_ID_VALUE.pack(index, storage_id) if storage_id else _INDEX_VALUE.pack(index)


def decode_index(value: bytes) -> tuple[int, int]:
    """Return the index and storage ID encoded by `encode_index`."""
    if len(value) == _INDEX_STORAGE_ID_VALUE.size:
        index, storage_id = _INDEX_STORAGE_ID_VALUE.unpack(value)
        return index, storage_id
    return int(_INDEX_VALUE.unpack(value)[0]), 0


def stage_key(shard: int) -> bytes:
    """Return the key of the progress record of a snapshot that is not installed yet."""
    return _STAGE + shard.to_bytes(2, "big")


def configuration_key(shard: int, generation: int, index: int) -> bytes:
    """Return the key of an applied configuration entry. The value is the entry's payload."""
    return _CONFIGURATION + _SHARD_GENERATION_INDEX.pack(shard, generation, index)


def configuration_index(key: bytes) -> int:
    """Return the entry index in a configuration key."""
    return int(_SHARD_GENERATION_INDEX.unpack(key[1:])[2])


def state_key(shard: int, generation: int, key: bytes) -> bytes:
    """Return the store key for the state machine's `key` in one generation of a shard."""
    return _STATE + _SHARD_GENERATION.pack(shard, generation) + key


def state_range_end(shard: int, generation: int) -> bytes:
    """Return the first key after all state keys of one generation of a shard."""
    prefix = int.from_bytes(state_key(shard, generation, b""), "big") + 1
    return prefix.to_bytes(STATE_PREFIX_LENGTH, "big")


def state_range(shard: int, first: int, last: int) -> tuple[bytes, bytes]:
    """Return the range of a shard's state keys in generations `first` through `last`."""
    return state_key(shard, first, b""), state_range_end(shard, last)


def encode_applied(index: int, stamped_ms: int = 0) -> bytes:
    """Return the value stored under `applied_key`: the applied index and the latest timestamp up to it."""
    return _APPLIED_VALUE.pack(index, stamped_ms)


def decode_applied(value: bytes | None) -> int:
    """Return the applied index, or 0 if nothing is applied."""
    return 0 if value is None else int(_APPLIED_VALUE.unpack(value)[0])


def decode_stamped(value: bytes | None) -> int:
    """Return the latest timestamp up to the applied index in Unix milliseconds, or 0 if there is none."""
    return 0 if value is None else int(_APPLIED_VALUE.unpack(value)[1])
