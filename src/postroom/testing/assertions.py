"""Queries and assertions about the events that a test has put."""

from collections.abc import Sequence
from copy import deepcopy
from typing import NamedTuple, TypeVar

from postroom.message import Message

E = TypeVar("E")


class Record(NamedTuple):
    """An event, and its encoded form."""

    event: object
    message: Message


class PutAssertions:
    """What the recording outboxes and the harness have in common."""

    def _read(self) -> Sequence[Record]:
        raise NotImplementedError

    def _summary(self) -> str:
        return _listed("put", self.events)

    @property
    def events(self) -> list[object]:
        """The events as they were when put, in order, except rolled back and cancelled ones."""
        return [record.event for record in self._read()]

    @property
    def messages(self) -> list[Message]:
        """The encoded form of `events`, with ids, keys, topics, headers and times."""
        return [record.message for record in self._read()]

    def of(self, kind: type[E]) -> list[E]:
        """Return the events of this class, in order."""
        return [event for event in self.events if isinstance(event, kind)]

    def one(self, kind: type[E]) -> E:
        """Return the only event of this class; raises AssertionError unless there is just one."""
        __tracebackhide__ = True
        events = self.of(kind)
        if len(events) != 1:
            raise AssertionError(
                f"expected one {kind.__name__}, found {len(events)}\n{self._summary()}"
            )
        return events[0]

    def assert_put(self, first: object, /, *others: object) -> None:
        """Assert that these events were put, in this order, and no others.

        A class stands for any event of that class.
        """
        __tracebackhide__ = True
        expected, events = (first, *others), self.events
        pairs = enumerate(zip(expected, events, strict=False), 1)
        if wrong := next((n for n, (wanted, event) in pairs if not _matches(wanted, event)), 0):
            problem = f"event {wrong} differs"
        elif len(expected) != len(events):
            problem = f"the number of events is {len(events)}, not {len(expected)}"
        else:
            return
        raise AssertionError(f"{problem}\n{_listed('expected', expected)}\n{self._summary()}")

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


def _matches(expected: object, event: object) -> bool:
    return isinstance(event, expected) if isinstance(expected, type) else expected == event


def _listed(title: str, events: Sequence[object]) -> str:
    shown = (f"any {one.__name__}" if isinstance(one, type) else repr(one) for one in events)
    lines = "".join(f"\n  {number}. {one}" for number, one in enumerate(shown, 1))
    return f"{title}:{lines or ' nothing'}"
