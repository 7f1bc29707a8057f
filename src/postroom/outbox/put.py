"""A put before and after its events are encoded, and the results of a put that is queued."""

from collections.abc import Generator, Sequence
from dataclasses import dataclass
from typing import Any

from postroom.codecs.encoding import (
    PutOptions,
    is_sensitive_event,
)
from postroom.codecs.unique import Unique, pop_unique
from postroom.message import Message


@dataclass(slots=True)
class PutCall:
    """The arguments of one call of `put`."""

    events: Sequence[object]
    options: PutOptions
    """The options for the codec, without those of `unique`."""
    unique: Unique | None


@dataclass(slots=True)
class EncodedPut:
    """The checked messages of a put, as they will be written."""

    messages: tuple[Message, ...]
    unique: Unique | None = None


def parse_put(events: Sequence[object], options: PutOptions) -> PutCall:
    """Check the options of a unique put, and remove them from `options`."""
    try:
        return PutCall(events, options, pop_unique(options, len(events)) if options else None)
    except BaseException as error:
        hide_frames_if_sensitive(error, events, options)
        raise


def hide_frames_if_sensitive(
    error: BaseException, events: Sequence[object], options: PutOptions
) -> None:
    """The error may fail the handler of an ordinary message, which is logged with its frames."""
    from postroom._internal.sensitive_errors import hide_frames  # noqa: PLC0415 - only for errors

    if any(is_sensitive_event(event, options) for event in events):
        hide_frames(error)


class QueuedMessages(tuple[Message, ...]):
    """The result of a put into a session; awaiting it is optional.

    For a unique put into an async session, `await` takes the claim and gives `()` for a duplicate.
    """

    __slots__ = ()

    def __await__(self) -> Generator[Any, None, tuple[Message, ...]]:
        """Return the messages; a TypeError would come after they were queued."""
        yield from ()
        return self


class UnclaimedMessages(QueuedMessages):
    """The result of a unique put whose claim is not taken yet."""

    def __bool__(self) -> bool:
        """Raise TypeError, because a duplicate would be true too."""
        raise TypeError(
            "this put does not know yet whether it is a duplicate: await it with an AsyncSession, "
            "and in a handler with transaction=False, put on a session of your own"
        )
