"""The events of a batch: built-in observers only count them, and all others get each one."""

import logging

import pytest

from postroom import Message, events
from postroom.cli.counters import EventCounter
from postroom.observe.health import Health
from postroom.observe.logs import LogObserver
from postroom.observers import Observers, Subscribers, naming

MESSAGES = [Message(type="t", payload=b"", id=str(number)) for number in range(5)]


def duplicate(message):
    return events.Duplicate(consumer="billing", message=message)


def test_built_in_observers_count_a_batch_from_its_first_event(caplog):
    caplog.set_level(logging.INFO, "postroom")
    logs, counter, subscribers, built = LogObserver(), EventCounter(), Subscribers(), []

    with subscribers.added(counter):
        observers = Observers([naming("acme"), Health(), logs, subscribers])
        observers.emit_each(lambda one: built.append(one) or duplicate(one), MESSAGES)
    logs.flush()

    assert (len(built), counter.count(events.Duplicate)) == (1, 5)
    assert "event=duplicate outbox=acme consumer=billing count=5" in caplog.text


@pytest.mark.parametrize("kind", ["function", "subclass"])
def test_other_observers_get_every_event_with_its_outbox(kind):
    seen, counter = [], EventCounter()

    class Subclass(LogObserver):
        def __call__(self, event):
            seen.append(event)

    own = seen.append if kind == "function" else Subclass()
    Observers([naming("acme"), counter, Subscribers([own])]).emit_each(duplicate, MESSAGES)

    assert [(event.outbox, event.message) for event in seen] == [("acme", m) for m in MESSAGES]
    assert counter.count(events.Duplicate) == 5


def test_a_debug_log_has_every_event_and_counts_each_once(caplog):
    caplog.set_level(logging.DEBUG, "postroom")
    logs = LogObserver()

    Observers([logs]).emit_each(duplicate, MESSAGES)
    logs.flush()

    assert [record.levelname for record in caplog.records] == ["DEBUG"] * 5 + ["INFO"]
    assert "count=5" in caplog.messages[-1]
