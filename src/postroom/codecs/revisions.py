"""Read a message's revision, and upcast older payloads to the current one."""

import re
from functools import cache
from typing import Any, get_origin

from postroom.errors import Undecodable, UnknownType
from postroom.message import (
    Message,
    MessageType,
    Upcaster,
    declared_types,
    is_protobuf,
    message_type,
    upcasters,
)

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


class UnknownRevision(UnknownType):
    """The handler's class cannot read this revision. No rule of `errors` ends the wait."""

    def __init__(self, reason: str, revision: int = 1) -> None:
        super().__init__(reason)
        self.revision = revision
        """The lowest revision that another worker's class needs."""


def known_revision(cls: Any, type_name: str) -> int | None:
    """Return the class's revision; None unless its `@message` has this name or alias."""
    declared = _declaration(cls)
    return declared.revision if declared is not None and type_name in declared.names else None


@cache
def _declaration(cls: Any) -> MessageType | None:
    is_class = isinstance(get_origin(cls) or cls, type) and hasattr(cls, "__dict__")
    if not is_class or (is_protobuf(cls) and cls not in declared_types()):
        return None
    return message_type(cls)


def revisions_of(message: Message, cls: Any) -> tuple[int, int]:
    """Return the revisions from which and to which the payload must be upcast.

    Raises UnknownRevision for a newer one, even if it fits: a renamed field would get its default.
    """
    received = revision_of(message)
    known = known_revision(cls, message.type) or received
    if received > known:
        raise UnknownRevision(
            f"no class reads revision {received} of {message.type}: {cls.__qualname__} has "
            f"revision {known}; deploy the newer class",
            received,
        )
    return received, known


def upcast_data(data: object, message: Message, cls: type, *, since: int, until: int) -> object:
    """Return the message's data upcast from revision `since` to revision `until`.

    Raises one of `JSON_ERRORS` if an upcaster rejects the data. Raises `UnknownRevision` if an
    upcaster is missing, because another worker may have it.
    """
    steps = upcasters(cls)
    for revision in range(since, until):
        step = steps.get(revision)
        if step is None:
            raise UnknownRevision(
                f"no class reads revision {since} of {message.type}: {cls.__qualname__} has "
                f"revision {until}, but there is no upcaster from revision {revision}; write "
                f"one: @upcast({cls.__qualname__}, from_revision={revision})"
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
