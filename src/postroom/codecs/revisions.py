"""Read a message's revision, and upcast older payloads to the current one."""

import re
from functools import cache
from typing import Any, get_origin

from postroom.errors import Undecodable, UnknownType
from postroom.message import Message, Upcaster, message_type, upcasters

REVISION = "postroom-revision"
"""The header with the payload's revision; without it, the revision is 1."""
_NUMBER = re.compile(r"[1-9][0-9]{0,8}", re.ASCII)


def revision_of(message: Message) -> int:
    """Return the revision of the message's payload."""
    header = message.headers.get(REVISION)
    if header is None:
        return 1
    if not _NUMBER.fullmatch(header):
        raise Undecodable(f"header {REVISION} is {header!r:.80}; revisions are 1, 2, 3 and so on")
    return int(header)


def known_revision(message: Message, cls: type) -> int:
    """Return the revision that the class expects for the message's type.

    Revisions apply only to the class's own type names; any other type is not upcast.
    """
    declared = message_type(cls) if has_revisions(cls) else None
    return 1 if declared is None or message.type not in declared.names else declared.revision


@cache
def has_revisions(cls: Any) -> bool:
    """Return whether the class declares a revision above 1."""
    is_class = isinstance(get_origin(cls) or cls, type) and hasattr(cls, "__dict__")
    declared = message_type(cls) if is_class else None
    return declared is not None and declared.revision > 1


def upcast_data(data: object, message: Message, cls: type, *, since: int, until: int) -> object:
    """Return the message's data upcast from revision `since` to revision `until`.

    Raises one of `JSON_ERRORS` if an upcaster rejects the data. Raises `UnknownType` if an
    upcaster is missing, because another worker may have it.
    """
    steps = upcasters(cls)
    for revision in range(since, until):
        step = steps.get(revision)
        if step is None:
            raise UnknownType(
                f"{message.type} has revision {since} and {cls.__qualname__} has revision {until}, "
                f"but there is no upcaster from revision {revision}; write one: "
                f"@upcast({cls.__qualname__}, from_revision={revision})"
            )
        data = _apply_upcaster(step, data)
    return data


def _apply_upcaster(step: Upcaster, data: object) -> object:
    name = getattr(step, "__qualname__", repr(step))
    try:
        data = step(data)
    except Exception as error:
        raise ValueError(f"{name} raised {type(error).__name__}: {error}") from error
    if data is None:
        raise ValueError(f"{name} returned nothing; return the new data")
    return data
