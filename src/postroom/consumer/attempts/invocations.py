"""Divide a batch into the runs of its handlers."""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from postroom.consumer.handlers import BatchHandler, Handler
from postroom.consumer.scope import ContextScope
from postroom.message import Message


@dataclass(slots=True)  # not frozen, which would triple the cost of each one
class Call:
    """A message, and the handler that takes its event."""

    handler: Handler
    event: object
    message: Message
    attempt: int


@dataclass(slots=True)
class Invocation:
    """One run of a handler, for one message or for several."""

    index: int
    """The index of the call to take out of the batch if this run fails."""
    messages: Sequence[Message]
    handler: Handler
    event: object
    context: object

    def as_cause(self, scope: ContextScope) -> AbstractContextManager[None]:
        """Record the message as the cause of the handler's puts, if this run has only one."""
        return scope.caused_by(self.messages[0]) if len(self.messages) == 1 else nullcontext()


def invocations(calls: Sequence[Call], contexts: Sequence[object]) -> Iterator[Invocation]:
    """Yield the handler runs, preserving the order of each key."""
    for group in _grouped(calls):
        handler = calls[group[0]].handler
        if isinstance(handler, BatchHandler):
            yield Invocation(
                group[len(group) // 2],
                [calls[index].message for index in group],
                handler.call_batch,
                [calls[index].event for index in group],
                [contexts[index] for index in group],
            )
            continue
        for index in group:
            call = calls[index]
            yield Invocation(index, [call.message], handler, call.event, contexts[index])


def _grouped(calls: Sequence[Call]) -> list[list[int]]:
    """Return the indexes of the calls, grouped by handler as far as key order allows.

    A message joins its handler's last group, unless a message of its key is in a later group.
    """
    groups: list[list[int]] = []
    of_key: dict[str | None, int] = {}
    of_handler: dict[int, int] = {}
    for index, call in enumerate(calls):
        group = of_handler.get(id(call.handler), -1)
        if group < of_key.get(call.message.key, 0):
            group = of_handler[id(call.handler)] = len(groups)
            groups.append([])
        groups[group].append(index)
        if call.message.key is not None:
            of_key[call.message.key] = group
    return groups
