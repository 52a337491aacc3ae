"""Mirror definitions in the metadata shard. Progress is stored with the queues, and survives a deletion."""

from msgspec.structs import replace

from tallymq.txn.metadata import owners
from tallymq.txn.model import keys
from tallymq.txn.model.commands import DeleteMirror, PutMirror
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.model.outcomes import Done, Rejection

MIRRORS_MAX = 16


def mirrors(draft: Draft) -> list[Mirror]:
    """Return all mirrors, sorted by name."""
    return [each for _, each in draft.range(keys.MIRRORS, keys.end_of(keys.MIRRORS), MIRRORS_MAX, Mirror)]


def conflict(draft: Draft, wanted: Mirror) -> str:
    """Return why a mirror cannot be stored, or "". A replacement must keep the source, topics and groups."""
    existing = mirrors(draft)
    for each in existing:
        if each.name != wanted.name:
            if each.source == wanted.source and (shared := set(each.topics) & set(wanted.topics)):
                return f"mirror {each.name} already copies {min(shared)} from {each.source}"
        elif each.source != wanted.source:
            return f"mirror {each.name} copies from {each.source}"
        elif dropped := set(each.topics) - set(wanted.topics) or set(each.groups) - set(wanted.groups):
            return f"mirror {each.name} also has {min(dropped)}"
    is_full = sum(each.name != wanted.name for each in existing) >= MIRRORS_MAX
    return f"a cluster has at most {MIRRORS_MAX} mirrors" if is_full else ""


def put(draft: Draft, command: PutMirror) -> Done | Rejection:
    """Create or replace a mirror."""
    if conflict(draft, command.mirror):
        return Rejection.MIRROR_CONFLICT
    # The owner may have been deleted since its call was authorized.
    mirror = replace(command.mirror, is_orphaned=owners.is_gone(draft, command.mirror.owner))
    draft.put(keys.mirror_key(mirror.name), mirror)
    draft.metadata_changed()
    return Done()


def delete(draft: Draft, command: DeleteMirror) -> Done | Rejection:
    """Delete a mirror. The messages that it has replicated stay."""
    key = keys.mirror_key(command.name)
    if draft.get(key, Mirror) is None:
        return Rejection.UNKNOWN_MIRROR
    draft.delete(key)
    draft.metadata_changed()
    return Done()


def following(draft: Draft, group: str) -> list[Mirror]:
    """Return the mirrors that copy a group's position."""
    return [each for each in mirrors(draft) if group in each.groups]


def forget_group(draft: Draft, group: str) -> None:
    """Make every mirror stop copying a group's position."""
    for mirror in following(draft, group):
        others = tuple(each for each in mirror.groups if each != group)
        draft.put(keys.mirror_key(mirror.name), replace(mirror, groups=others))
