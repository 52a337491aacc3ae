"""Divides the files of the long tests among CI's runs. Together they take longer than one run may."""

import zlib

COUNT = 4
IN_EVERY_SHARD = (
    # Released programs keep working, and stored data keeps opening.
    "tests/compatibility/",
    # Each library conforms, and passes its language's static checks. Java's are part of its build.
    "tests/conformance/test_python.py",
    "tests/conformance/test_go.py",
    "tests/clients/java/test_conformance.py",
    "tests/clients/node/test_conformance.py",
    "tests/clients/go/test_module.py",
    "tests/clients/node/test_manifest.py",
    "tests/newest/test_client.py",
    # These have the tests of the promises that no quick test covers.
    "tests/service/features/mqtt/test_sessions.py",
    "tests/service/peers/test_remote_shards.py",
)


def has_file(shard: int, path: str) -> bool:
    """Return whether a shard runs the test file with this path, which is relative to the repository."""
    return path.startswith(IN_EVERY_SHARD) or zlib.crc32(path.encode()) % COUNT == shard
