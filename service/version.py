"""The version of the running server."""

from importlib.metadata import version

VERSION = version("tallymq")
"""Read once: parsing the package's metadata is slow, and an upgrade replaces it while the old server still runs."""
