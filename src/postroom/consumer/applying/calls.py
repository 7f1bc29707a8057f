"""Group the messages of a batch by handler, and order the handler calls."""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from postroom.chain import caused_by
from postroom.consumer.handlers import Handler
from postroom.consumer.many import ForMany
from postroom.message import Message


class AtFault(Exception):
    """A batch transaction failed as a whole; `__cause__` is the error."""

    def __init__(self, place: int) -> None:
        """Record the index of the message to take out: the one at fault, as far as is known."""
        super().__init__(place)
        self.place = place


@dataclass(frozen=True, slots=True)
class Call:
    """A message, and the handler that takes its event."""

    handler: Handler
    event: object
    message: Message
    attempt: int


@dataclass(frozen=True, slots=True)
class Turn:
    """One run of a handler, for one message or for several."""

    place: int
    """The index of the call to take out of the batch if this run fails."""
    messages: Sequence[Message]
    handler: Handler
    event: object
    context: object

    def tied(self) -> AbstractContextManager[None]:
        """Record the message as the cause of the handler's puts, if this run has only one."""
        return caused_by(self.messages[0]) if len(self.messages) == 1 else nullcontext()


def turns(calls: Sequence[Call], contexts: Sequence[object]) -> Iterator[Turn]:
    """Yield the handler runs, preserving the order of each key."""
    for group in _grouped(calls):
        handler = calls[group[0]].handler
        if isinstance(handler, ForMany):
            yield Turn(
                group[len(group) // 2],
                [calls[place].message for place in group],
                handler.together,
                [calls[place].event for place in group],
                [contexts[place] for place in group],
            )
            continue
        for place in group:
            call = calls[place]
            yield Turn(place, [call.message], handler, call.event, contexts[place])


def _grouped(calls: Sequence[Call]) -> list[list[int]]:
    """Return the indexes of the calls, grouped by handler as far as key order allows.

    A message joins its handler's last group, unless a message of its key is in a later group.
    """
    groups: list[list[int]] = []
    of_key: dict[str | None, int] = {}
    of_handler: dict[int, int] = {}
    for place, call in enumerate(calls):
        group = of_handler.get(id(call.handler), -1)
        if group < of_key.get(call.message.key, 0):
            group = of_handler[id(call.handler)] = len(groups)
            groups.append([])
        groups[group].append(place)
        if call.message.key is not None:
            of_key[call.message.key] = group
    return groups
