"""The steps of a put that wait for its `await` or the commit: a blocking codec, and a claim."""

from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextvars import copy_context
from copy import deepcopy
from functools import partial
from typing import Any, NoReturn

from sqlalchemy.util.concurrency import await_only, in_greenlet

from postroom.connections.sqlalchemy.pending import PendingMessage
from postroom.message import Message
from postroom.outbox.encoder import in_codec_thread
from postroom.outbox.put import PutCall, QueuedMessages, UnclaimedMessages
from postroom.outbox.writer import RowWriter


def unencoded_items(writer: RowWriter, call: PutCall) -> list[PendingMessage]:
    """Return an item for each event as it is now, with the cause and the trace of this call."""
    options: Any = {
        name: dict(value) if isinstance(value, Mapping) else value
        for name, value in call.options.items()
    }
    context = copy_context()

    def encode(event: object) -> Message:
        one = PutCall([event], options, call.unique)
        return context.copy().run(writer.encoder.prepare, one).messages[0]

    items = []
    for event in call.events:
        snapshot = event if isinstance(event, Message) else deepcopy(event)
        placeholder = Message(type=type(event).__qualname__, payload=b"")
        items.append(PendingMessage(placeholder, writer, call.unique, partial(encode, snapshot)))
    return items


def finish_encoding(items: Sequence[PendingMessage]) -> None:
    """Give the items their messages; in an async session, the event loop runs meanwhile."""
    for item in items:
        if (encode := item.encode) is not None:
            item.message = await_only(in_codec_thread(encode)) if in_greenlet() else encode()
            item.encode = None


class _Awaitable(QueuedMessages):
    finish: Callable[[], Awaitable[tuple[Message, ...]]]

    def __await__(self) -> Generator[Any, None, tuple[Message, ...]]:
        return self.finish().__await__()


class Unclaimed(_Awaitable, UnclaimedMessages):
    """A unique put into an async session; without an `await`, the commit takes its claim."""


class Unencoded(_Awaitable):
    """A put with a blocking codec into an async session; its messages exist after the `await`."""

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError("await this put to get its messages, because their codec may block")

    __iter__ = __getitem__ = __len__ = _refuse
