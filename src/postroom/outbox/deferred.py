"""Postpone a blocking codec to the put's `await` or the commit, where it can use a thread."""

from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextvars import copy_context
from copy import deepcopy
from functools import partial
from typing import Any, NoReturn

from sqlalchemy.orm import SessionTransaction
from sqlalchemy.util.concurrency import await_only, in_greenlet

from postroom.codecs.blocking import in_thread
from postroom.codecs.encoding import PutOptions
from postroom.codecs.unique import pop_unique
from postroom.connections.sqlalchemy.pending import PendingMessage, PendingMessages
from postroom.message import Message
from postroom.outbox import QueuedMessages, SyncOutbox, prepare_put


def deferred_items(
    outbox: SyncOutbox,
    events: Sequence[object],
    options: PutOptions,
    owner: SessionTransaction,
    source: object | None = None,
) -> list[PendingMessage]:
    """Return an item for each event as it is now, with the cause and the trace of this call."""
    unique = pop_unique(options.copy(), len(events))
    copied: Any = {
        name: dict(value) if isinstance(value, Mapping) else value
        for name, value in options.items()
    }
    context = copy_context()

    def encode(event: object) -> Message:
        return context.copy().run(prepare_put, outbox, [event], copied.copy()).messages[0]

    items = []
    for event in events:
        snapshot = event if isinstance(event, Message) else deepcopy(event)
        placeholder = Message(type=type(event).__qualname__, payload=b"")
        item = PendingMessage(placeholder, owner, source, outbox, unique=unique)
        item.encode = partial(encode, snapshot)
        items.append(item)
    return items


def finish_encoding(items: Sequence[PendingMessage]) -> None:
    """Give the items their messages; in an async session, the event loop runs meanwhile."""
    for item in items:
        if item.encode is not None:
            item.message = await_only(in_thread(item.encode)) if in_greenlet() else item.encode()
            item.encode = None


def finish_or_drop(pending: PendingMessages, items: Sequence[PendingMessage]) -> None:
    """Like `finish_encoding`, but a put that raises has put nothing."""
    try:
        finish_encoding(items)
    except BaseException:
        for item in items:
            pending.remove(item)
        raise


class UnencodedMessages(QueuedMessages):
    """The result of such a put, whose messages exist only after an `await`."""

    finish: Callable[[], Awaitable[tuple[Message, ...]]]

    def __await__(self) -> Generator[Any, None, tuple[Message, ...]]:
        """Encode the events, and return the messages."""
        return self.finish().__await__()

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError("await this put to get its messages, because their codec may block")

    __iter__ = __getitem__ = __len__ = _refuse
