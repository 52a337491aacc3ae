"""Stored data: the current code applies a delayed purge in a log of 0.5.0 exactly as that release did."""

import os

import pytest

from tests.compatibility import purge_program
from tests.compatibility.releases import ROOT, VERSION_0_5, code_of, run_python

pytestmark = pytest.mark.needs_release


@pytest.fixture(scope="module")
def release():
    return code_of(VERSION_0_5)


@pytest.mark.long
def test_both_releases_store_the_same_state_under_version_15(release):
    with_helpers = release | {"PYTHONPATH": f"{release['PYTHONPATH']}{os.pathsep}{ROOT}"}
    released = run_python(with_helpers, purge_program.__file__)
    assert "repeated=True" in released
    assert released.splitlines() == purge_program.history(15)
