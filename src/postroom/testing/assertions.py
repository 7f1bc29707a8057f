"""Queries and assertions about the events that a test has put."""

from collections.abc import Sequence
from copy import deepcopy
from typing import Any, NamedTuple, overload

from postroom.message import Message
from postroom.tasks.task import BaseTask, registration_of


class Record(NamedTuple):
    """An event, and its encoded form."""

    event: object
    message: Message


class PutAssertions:
    """What the recording outboxes and the harness have in common."""

    def _read(self) -> Sequence[Record]:
        raise NotImplementedError

    def _summary(self) -> str:
        return _listed("put", [_describe(record) for record in self._read()])

    @property
    def events(self) -> list[object]:
        """The events as they were when put, in order, except rolled back and cancelled ones."""
        return [record.event for record in self._read()]

    @property
    def messages(self) -> list[Message]:
        """The encoded form of `events`, with ids, keys, topics, headers and times."""
        return [record.message for record in self._read()]

    @overload
    def of[E](self, kind: type[E]) -> list[E]: ...

    @overload
    def of(self, kind: BaseTask[Any, Any]) -> list[dict[str, Any]]: ...

    def of(self, kind: Any) -> list[Any]:
        """Return the events of this class, or the arguments of this task's calls, in order."""
        if isinstance(kind, BaseTask):
            return calls_of(kind, self.messages)
        return [event for event in self.events if isinstance(event, kind)]

    @overload
    def one[E](self, kind: type[E]) -> E: ...

    @overload
    def one(self, kind: BaseTask[Any, Any]) -> dict[str, Any]: ...

    def one(self, kind: Any) -> Any:
        """Return the only item of `of`; raises AssertionError unless there is just one."""
        __tracebackhide__ = True
        events = self.of(kind)
        if len(events) != 1:
            name = kind.name if isinstance(kind, BaseTask) else kind.__name__
            raise AssertionError(f"expected one {name}, found {len(events)}\n{self._summary()}")
        return events[0]

    def assert_put(self, first: object, /, *others: object) -> None:
        """Assert that these events were put, in this order, and no others.

        A class stands for any event of that class, and a task for any call of it.
        """
        __tracebackhide__ = True
        expected, records = (first, *others), self._read()
        pairs = enumerate(zip(expected, records, strict=False), 1)
        if wrong := next((n for n, (wanted, record) in pairs if not _matches(wanted, record)), 0):
            problem = f"event {wrong} differs"
        elif len(expected) != len(records):
            problem = f"the number of events is {len(records)}, not {len(expected)}"
        else:
            return
        wanted = _listed("expected", [_describe_expected(event) for event in expected])
        raise AssertionError(f"{problem}\n{wanted}\n{self._summary()}")

    def assert_nothing_put(self) -> None:
        """Assert that no event was put, or that all were rolled back or cancelled."""
        __tracebackhide__ = True
        if self._read():
            raise AssertionError(f"expected no events\n{self._summary()}")


def snapshot(event: object) -> object:
    """Copy the event, because a change after the put does not reach the real outbox either."""
    try:
        copied = deepcopy(event)
    except TypeError:  # it can be encoded but not copied
        return event
    # Without value equality, a copy would not match the event that the test holds.
    return copied if copied == event else event


def calls_of(task: BaseTask[Any, Any], messages: Sequence[Message]) -> list[dict[str, Any]]:
    """Return the arguments of the task's calls, by name, as the task would get them."""
    decode = registration_of(task).rules.decode
    return [decode(message) for message in messages if _is_call_of(task, message)]


def _is_call_of(task: BaseTask[Any, Any], message: Message) -> bool:
    return task.consumer.handlers.matcher.task_of(message) is registration_of(task).rules


def _matches(expected: object, record: Record) -> bool:
    if isinstance(expected, BaseTask):
        return _is_call_of(expected, record.message)
    event = record.event
    return isinstance(event, expected) if isinstance(expected, type) else expected == event


def _describe_expected(expected: object) -> str:
    if isinstance(expected, BaseTask):
        return f"any call of {expected.name}"
    return f"any {expected.__name__}" if isinstance(expected, type) else repr(expected)


def _describe(record: Record) -> str:
    is_call = isinstance(record.event, dict) and record.message.type.startswith("postroom:")
    name = f"{record.message.type.rpartition(':')[2]} " if is_call else ""
    return f"{name}{record.event!r}"


def _listed(title: str, lines: Sequence[str]) -> str:
    numbered = "".join(f"\n  {number}. {line}" for number, line in enumerate(lines, 1))
    return f"{title}:{numbered or ' nothing'}"
