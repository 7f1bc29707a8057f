"""What public classes are given is checked where they are made, not where it is first needed."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from postroom import (
    Backoff,
    Consumer,
    IgnoreStale,
    Inbox,
    Limits,
    Outbox,
    ParkGaps,
    Postroom,
    Query,
    Relay,
    RelayOptions,
    RetryPolicy,
    Route,
    Routes,
    Settings,
    message,
)
from postroom.errors import SettingsError
from postroom.settings import LogOptions, Retention
from postroom.stores.memory import MemoryStore
from postroom.testing.scripted import ScriptedBroker

store = MemoryStore()


def billing(**options: Any) -> Consumer:
    """Return a consumer with these options."""
    return Consumer("billing", **{"begin": store.begin, "store": store, **options})


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"mode": "store_first"}, "mode must be .*'store-first', 'broker', not 'store_first'"),
        ({"on_dead": "stop"}, "on_dead must be one of 'continue', 'park', not 'stop'"),
        ({"errors": {ValueError: "drop"}}, r"errors\[ValueError\] must be .*'ignore'.* not 'drop'"),
        ({"errors": {"ValueError": "dead"}}, "a key of errors must be a class .* not 'ValueError'"),
        ({"errors": [ValueError]}, "errors must be a dict, not "),
        ({"retry": 3}, "retry must be a RetryPolicy, not 3"),
        ({"versions": IgnoreStale}, r"versions must be .*the class itself: write IgnoreStale\(\)"),
        ({"store": "postgresql://ann:s3cret@db"}, r"store must be .*://ann:\*\*\*@db"),
        ({"routes": Route()}, "routes must be a Routes"),
        ({"observers": print}, "observers must be a list or tuple"),
        ({"observers": ["log"]}, r"observers\[0\] must be a function, not 'log'"),
        ({"batch": True}, "batch must be a whole number, not True"),
        ({"poll": True}, "poll must be a timedelta, not True"),
        ({"starts": 0}, "must be at least 1"),
        ({"name": ""}, "needs a name"),
    ],
)
def test_a_consumer_says_what_it_cannot_take(options: dict[str, Any], said: str) -> None:
    name = options.pop("name", "billing")

    with pytest.raises(SettingsError, match=said):
        Consumer(name, **{"begin": store.begin, "store": store, **options})


@pytest.mark.parametrize(
    ("made", "options"),
    [
        (Backoff, {"initial": "3"}),
        (Backoff, {"factor": float("nan")}),
        (RetryPolicy, {"backoff": timedelta(seconds=1)}),
        (RetryPolicy, {"max_attempts": 2.5}),
        (Route, {"types": "shop.*"}),
        (Route, {"consumers": "billing"}),
        (Route, {"on_dead": "stop"}),
        (Routes, {"routes": Route()}),
        (RelayOptions, {"lease": "15"}),
        (Limits, {"max_batch": "5"}),
        (Retention, {"sent": 7}),
        (LogOptions, {"level": "loud"}),
        (ParkGaps, {"patience": "5"}),
        (Query, {"ids": "0197"}),
        (Query, {"states": ["ded"]}),
        (Inbox, {"store": store, "consumer": 7}),
        (Settings, {"relay": 15}),
        (Postroom, {"store": "sqlite:///shop.db"}),
        (Outbox, {"store": store, "routes": [Route()]}),
        (Relay, {"store": store, "broker": None}),
        (lambda **options: message("shop.order-placed", **options), {"aliases": "order"}),
        (lambda **options: billing().on("shop.order-placed", **options)(print), {"into": "Order"}),
    ],
)
def test_so_does_everything_else_that_people_make(
    made: Callable[..., object], options: dict[str, Any]
) -> None:
    """The error names the last of these arguments, or the rule that it breaks."""
    with pytest.raises((SettingsError, ValueError), match=[*options][-1]):
        made(**options)


def test_what_fits_is_taken_in_any_usual_form() -> None:
    """A list does for a tuple, a whole number for any, and a text for the state that it names."""
    billing(errors={ValueError: "dead", OSError: "pause"}, versions=ParkGaps(first=None))
    Route(types=["shop.*"], retry=RetryPolicy(backoff=Backoff(factor=2)))  # type: ignore[arg-type]
    Query(states=["dead"])  # type: ignore[list-item]
    seen: list[object] = []

    relay = Relay(store, ScriptedBroker(), routes=iter([Route()]), observers=iter([seen.append]))

    assert list(relay._reachable()) == ["default"]
