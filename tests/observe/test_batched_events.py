"""The events of a batch: built-in observers only count them, and all others get each one."""

import asyncio
import logging
from datetime import UTC, datetime, timedelta

import pytest
from prometheus_client import CollectorRegistry

from postroom import Message, events
from postroom.cli.counters import EventCounter
from postroom.events.observers import Observers, Subscribers, naming
from postroom.message import Entry, State
from postroom.observe.health import Health
from postroom.observe.logs import LogObserver
from postroom.observe.metrics import BUCKETS, COMMIT_TO_SENT, EventMetrics
from postroom.observe.prometheus import PrometheusExporter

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


def test_a_histogram_has_the_same_samples_from_a_batch_as_from_single_values():
    registry, samples = CollectorRegistry(), {"batch": [], "single": []}
    exporter = PrometheusExporter(dict, registry, private=True)
    values = [5000, 0, *BUCKETS, *(bound * 1.01 for bound in BUCKETS[::2])]

    exporter.batch_recorder(COMMIT_TO_SENT, ("batch",))(values)
    for value in values:
        exporter.recorder(COMMIT_TO_SENT, ("single",))(value)

    with exporter.exporting():
        for sample in (sample for family in registry.collect() for sample in family.samples):
            if not sample.name.endswith("_created"):
                samples[sample.labels["route"]].append(sample.value)
    assert samples["batch"] == pytest.approx(samples["single"])
    assert samples["batch"][-2:] == pytest.approx([len(values), sum(values)])


def sent(age_minutes):
    created_at = datetime.now(UTC) - timedelta(minutes=age_minutes)
    entry = Entry(
        seq=1, route="r", lane=0, state=State.READY, message=MESSAGES[0], created_at=created_at
    )
    return events.Sent(entry=entry)


def test_metrics_count_every_message_of_a_batch_with_its_own_latency():
    registry, labels = CollectorRegistry(), {"route": "r", "outbox": "acme"}
    exporter = PrometheusExporter(dict, registry, private=True)
    observers = Observers([naming("acme"), Subscribers([EventMetrics(exporter)])])

    observers.emit_each(sent, [10, -10, 60])
    observers.emit_each(duplicate, MESSAGES)

    with exporter.exporting():
        value = registry.get_sample_value
        assert value("postroom_sent_total", labels) == 3
        assert value("postroom_duplicates_total", {"consumer": "billing", "outbox": "acme"}) == 5
        assert [
            value("postroom_commit_to_sent_seconds_bucket", {**labels, "le": bound})
            for bound in ("0.005", "1800.0", "+Inf")
        ] == [1, 2, 3]


def test_a_failing_exporter_is_logged_and_stops_no_other_observer(caplog):
    seen = []

    Observers([EventMetrics(object()), seen.append]).emit_each(sent, [1, 2])

    assert (len(seen), caplog.text.count("failed on Sent")) == (2, 1)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_an_async_observer_gets_one_warning(caplog):
    async def send_alert(event):
        pass

    class Pager:
        async def __call__(self, event):
            pass

    seen = []
    observers = Observers([send_alert, Pager(), seen.append])

    observers.emit(sent(1))
    observers.emit_each(sent, [2, 3])

    problems = [message.partition(",")[0] for message in caplog.messages]
    assert problems == ["the observer send_alert never runs", "the observer Pager never runs"]
    assert len(seen) == 3


async def test_an_observer_that_starts_a_task_gets_no_warning(caplog):
    queue = asyncio.Queue()
    event = sent(1)

    Observers([lambda event: asyncio.create_task(queue.put(event))]).emit(event)

    assert await queue.get() is event
    assert caplog.messages == []
