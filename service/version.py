"""The version of the running server."""

from importlib.metadata import version

VERSION = version("tallymq")
"""Read once: parsing the package's metadata is slow, and an upgrade replaces it while the old server still runs."""
RELEASE_MIN = "0.11.0"
"""The first release with `MACHINE_VERSION_MIN`. A gateway has no state machine, so a node judges it by its release."""
