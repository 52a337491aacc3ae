"""A topic's override is named when it hides a change of the group, and can be removed."""

import pytest

from tallymq import Retry, Tally
from tallymq.exceptions import UnknownGroup


@pytest.fixture
def admin(url, unique_name):
    """The group has an override on its topic, as a consumer's `retry=` creates it."""
    with Tally(url, service=unique_name) as tally:
        tally.admin.create_topic(unique_name)
        tally.consumer(unique_name, retry=Retry(3))(lambda message: None)
        tally.start()
        yield tally.admin


@pytest.mark.parametrize("options", [{}, {"paused": False}])
def test_a_change_that_an_override_hides_names_the_topic(admin, unique_name, caplog, options):
    admin.update_group(unique_name, retry=Retry(50), **options)
    assert f"no effect on {unique_name}," in caplog.text


def test_a_change_that_applies_everywhere_has_no_warning(admin, unique_name, caplog):
    admin.update_group(unique_name, retry=Retry(3))
    admin.update_group(unique_name, topic="elsewhere", retry=Retry(9))
    assert "no effect" not in caplog.text


def test_the_groups_settings_apply_once_the_override_is_removed(admin, unique_name):
    admin.update_group(unique_name, retry=Retry(50))
    assert admin.remove_override(unique_name, unique_name).topic_settings == {}
    assert admin.remove_override(unique_name, unique_name).settings.attempts_max == 50
    assert admin.describe_group(unique_name).settings.attempts_max == 50


def test_a_misspelt_group_is_not_created(admin, unique_name):
    with pytest.raises(UnknownGroup):
        admin.remove_override(f"{unique_name}-x", unique_name)
    assert f"{unique_name}-x" not in admin.list_groups()
