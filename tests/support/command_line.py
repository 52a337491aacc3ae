"""Reads the settings of a `tallymqd` command line without starting a node."""

from tallymq.service.__main__ import _parser, _settings


def read_settings(arguments):
    """Return the settings, after joining a cluster if asked to. Raises SettingsError, JoinFailed."""
    return _settings(_parser().parse_args(arguments))
