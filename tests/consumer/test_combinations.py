"""Options that cancel each other's guarantees are warned about when they are declared."""

from dataclasses import replace
from uuid import uuid4

import pytest

from postroom import Consumer, IgnoreStale, ParkGaps, Route
from postroom.route import Routes
from postroom.stores.memory import MemoryStore
from postroom.testing.delivering import ImmediateConsumer

PARK = {"on_dead": "park"}


def declare_and_copy(route_options, consumer_options, *, local, kind=Consumer):
    name = uuid4().hex  # a process logs each warning once
    store = MemoryStore()
    route = Route(name=name, consumers=(name,) if local else (), **route_options)
    consumer = kind(name, begin=store.begin, store=store, **consumer_options)
    for _ in range(2):
        consumer.within(Routes([replace(route)]))


@pytest.mark.parametrize(
    ("route", "consumer", "local", "cause"),
    [
        ({}, {**PARK, "mode": "broker"}, False, "mode='broker'"),
        ({**PARK, "at_most_once": True}, {}, False, "at_most_once"),
        ({**PARK, "pipelined_keys": True}, {}, False, "pipelined_keys"),
        (PARK, {}, True, "publishes nothing"),
    ],
)
def test_parking_that_cannot_work_gets_one_warning(route, consumer, local, cause, caplog):
    declare_and_copy(route, consumer, local=local)

    (warning,) = caplog.messages
    assert "on_dead='park'" in warning
    assert cause in warning


@pytest.mark.parametrize(
    ("route", "consumer", "local"),
    [
        (PARK, PARK, True),
        (PARK, {"mode": "broker"}, False),
        ({**PARK, "publish": True}, {}, True),
        ({**PARK, "pipelined_keys": True}, PARK, True),
        ({"pipelined_keys": True}, {"versions": ParkGaps()}, False),
        ({"at_most_once": True}, {"versions": IgnoreStale()}, False),
        ({}, {"retention": "1h"}, False),
    ],
)
def test_a_sound_setup_gets_none(route, consumer, local, caplog):
    declare_and_copy(route, consumer, local=local)

    assert caplog.messages == []


def test_the_mode_that_test_helpers_set_gets_none(caplog):
    declare_and_copy({}, {**PARK, "mode": "broker"}, local=False, kind=ImmediateConsumer)

    assert caplog.messages == []
