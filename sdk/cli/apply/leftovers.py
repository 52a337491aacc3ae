"""Describes settings that lose messages and that no file names. They stay when a commit that set them is reverted."""

import json
import re
from collections.abc import Collection, Iterator

from tallymq._base.formats import size_text
from tallymq.admin import Group, Topic
from tallymq.cli import values
from tallymq.cli.apply.files import Settings
from tallymq.cli.group_options import options_item

_CLEARED_FILTER = {"tags": "'*'", "where": "''"}


def leftovers_of_topic(topic: Topic, wanted: Settings) -> Iterator[str]:
    """Describe a topic's size limit, unless `wanted` names it."""
    if not topic.retention_bytes or "retention_bytes" in wanted or topic.deleting:
        return
    text = size_text(topic.retention_bytes)
    # A rounded value in the file would be a change.
    exact = text if values.size(text) == topic.retention_bytes else str(topic.retention_bytes)
    yield (
        f"Topic {topic.name} keeps {_line('retention-bytes', exact)}, which no file names, and which deletes messages "
        f"before their retention ends. To clear it, run `tallymq topic update {topic.name} --retention-bytes 0`. "
        f"To keep it, add that line to {_table('topics', topic.name)}."
    )


def leftovers_of_group(
    group: Group, wanted: Settings, known_topics: Collection[str], *, is_named: bool
) -> Iterator[str]:
    """Describe a group's expiry and its filters on `known_topics`, unless `wanted` names them.

    A consumer's filter ends with its code, and the plan removes an operator's if a file names the group.
    """
    if group.options.expire_after and "expires_after_ms" not in wanted:
        yield _expiry_text(group)
    for topic in group.topic_options:
        is_left = "topics" in wanted and topic not in wanted["topics"]
        setter = group.filter_setters.get(topic)
        stays = setter is None or (setter == "operator" and not is_named)
        if topic in known_topics and stays and not is_left:
            yield from _filter_texts(group, topic, wanted.get("topics", {}).get(topic, ()))


def _expiry_text(group: Group) -> str:
    expiry_ms = options_item(group.options)["expires_after_ms"]
    text = values.show_duration(expiry_ms)
    exact = text if values.duration(text) == expiry_ms else f"{expiry_ms}ms"
    return (
        f"Group {group.name} keeps {_line('expire-after', exact)}, which no file names, and which deletes the group "
        f"once it is idle. To clear it, run `tallymq group update {group.name} --expire-after never`. "
        f"To keep it, add that line to {_table('groups', group.name)}."
    )


def _filter_texts(group: Group, topic: str, named: Collection[str]) -> Iterator[str]:
    for key, cleared in _CLEARED_FILTER.items():
        if (value := getattr(group.topic_options[topic], key)) and key not in named:
            # During an upgrade the server does not tell who has set a filter, so the advice covers consumers too.
            yield (
                f"Group {group.name} on {topic} keeps {_line(key, value)}, which no file names, and which skips "
                f"messages. To clear it, remove it from any consumer that states it, and run "
                f"`tallymq group update {group.name} --topic {topic} --{key} {cleared}`. "
                f"To keep it, add that line to {_table('groups', group.name, 'topics', topic)}; "
                "the group then needs such a table for each of its topics, instead of a list."
            )


def _line(key: str, value: str) -> str:
    """Return a setting in TOML, whose strings have the escapes of JSON."""
    return f"{key} = {json.dumps(value, ensure_ascii=False)}"


def _table(*keys: str) -> str:
    """Return the heading of a table in TOML."""
    quoted = (key if re.fullmatch(r"[A-Za-z0-9_-]+", key) else f'"{key}"' for key in keys)
    return f"[{'.'.join(quoted)}]"
