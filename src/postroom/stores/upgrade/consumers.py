"""A consumer's types were in its workers' heartbeats, and its moves in the audit log and pauses.

None of those has its broker, group or topics, which its next start adds.
"""

import json
import re
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from postroom.stores.upgrade import pauses
from postroom.stores.upgrade.plain_sql import PlainSql, Value

_SECOND = 1_000_000
_UNFINISHED = re.compile(r"a move has not finished; run `postroom move (.*)` again", re.DOTALL)
_FOREIGN = (ValueError, TypeError, KeyError, AttributeError)
"""What another program's row raises."""


@dataclass
class _Period:
    handler: str
    started_at: int
    last_at: int
    is_over: bool = False
    since: int | None = None


@dataclass
class _Consumer:
    periods: dict[str, _Period] = field(default_factory=dict)
    moves: list[dict[str, Value]] = field(default_factory=list)
    last_start: int = 0
    retired_at: int | None = None
    resumed_at: int | None = None
    has_left: bool = False
    """Whether it has taken its name and group to another database."""
    is_moving: bool = False


async def convert(database: PlainSql) -> None:
    """Fill the tables of consumers, subscriptions and moves."""
    consumers = defaultdict(_Consumer, {name: _Consumer() for name in await _names(database)})
    for started_at, seen_at, report in await _workers(database):
        with suppress(*_FOREIGN):
            _add_worker(consumers[str(report["consumer"])], started_at, seen_at, report)
    for at, _, action, text, _ in await database.audit("move", "retire", "start-anew"):
        with suppress(*_FOREIGN):
            _add_change(consumers, at, action, json.loads(text))
    for pause in await pauses.read(database):
        if found := _UNFINISHED.fullmatch(str(pause["reason"])):
            name = str(pause["route"]).removeprefix("inbox:")
            _add_unfinished(consumers[name], name, found[1], int(pause["since"] or 0))
    await database.fill("consumer", (_row(name, each) for name, each in consumers.items()))
    await database.fill(
        "subscription",
        (
            {"consumer": name, "number": number, "type": kind, **_period_row(period)}
            for name, consumer in consumers.items()
            for number, (kind, period) in enumerate(consumer.periods.items())
        ),
    )
    await database.fill(
        "move",
        (
            {"consumer": name, "number": number, **move}
            for name, consumer in consumers.items()
            for number, move in enumerate(consumer.moves)
        ),
    )


async def delete_old_rows(database: PlainSql) -> None:
    """Keep the heartbeats and the audit records, which people read."""


async def _names(database: PlainSql) -> set[str]:
    """Return the consumers that have lanes or inbox rows; it skips through the inbox's index."""
    names = {""}
    last = ""
    while True:
        where = f"consumer > {database.literal(last)}"
        ((last,),) = await database.select("inbox", "min(consumer)", where)
        if last is None or last in names:
            break
        names.add(last)
    routes = [route for (route,) in await database.select("lane", "distinct route")]
    names |= {route.removeprefix("inbox:") for route in routes if route.startswith("inbox:")}
    return names - {""}


async def _workers(database: PlainSql) -> list[tuple[int, int, Any]]:
    """Return the heartbeats by their start; their times are seconds before `seen_at`."""
    workers = []
    for seen_at, text in await database.select("worker", "seen_at, report"):
        with suppress(*_FOREIGN):
            report = json.loads(text)
            workers.append((seen_at - int(report["started_at"] * _SECOND), seen_at, report))
    return sorted(workers, key=lambda worker: worker[0])


def _add_worker(consumer: _Consumer, started_at: int, seen_at: int, report: Any) -> None:
    periods = consumer.periods
    for past in report.get("history", ()):
        first, last = (seen_at - int(past[name] * _SECOND) for name in ("first_at", "ids_until_at"))
        period = periods.setdefault(past["type"], _Period(past["handler"], first, last - _SECOND))
        period.started_at = min(period.started_at, first)
    silence = 0 if report["state"] == "stopped" else int(report["valid_seconds"] * _SECOND)
    handlers = {stats["type"]: stats["handler"] for stats in report["handlers"]}
    for kind, handler in handlers.items():
        since = started_at if consumer.last_start else None
        period = periods.setdefault(kind, _Period(handler, started_at, seen_at, since=since))
        period.handler, period.last_at = handler, max(period.last_at, seen_at + silence)
    for kind, period in periods.items():
        # An old worker that restarted during a deployment may have ended before the new ones.
        period.is_over = kind not in handlers and period.last_at <= seen_at
    consumer.last_start = started_at


def _add_change(consumers: dict[str, _Consumer], at: int, action: str, detail: Any) -> None:
    if action == "move":
        _add_move(consumers, at, detail)
        return
    consumer = consumers[str(detail["consumer"])]
    if action == "start-anew":
        consumer.resumed_at = at
    elif consumer.last_start <= at:
        consumer.retired_at, consumer.periods = at, {}


def _add_move(consumers: dict[str, _Consumer], at: int, detail: Any) -> None:
    old, new, handlers = detail["from"], detail["to"], dict(detail["handlers"])
    move: dict[str, Value] = {"from_consumer": old, "to_consumer": new}
    move |= {"retires": bool(detail["retires"]), "started_at": at, "moved_at": at}
    move |= {"finished_at": at}
    if detail["is_source"]:
        consumer = consumers[old]
        consumer.moves.append(move | {"is_arrival": False, "types": json.dumps(handlers)})
        consumer.has_left = old == new
        for kind in handlers.keys() & consumer.periods.keys():
            period = consumer.periods.pop(kind)
            if consumer.last_start > at and period.last_at > consumer.last_start:
                period.started_at = period.since = consumer.last_start  # the old code has returned
                consumer.periods[kind] = period
    if detail.get("is_target", True):
        prefix = re.compile(f"^postroom:{re.escape(old)}:")
        own = {prefix.sub(lambda _: f"postroom:{new}:", kind): handlers[kind] for kind in handlers}
        consumer = consumers[new]
        consumer.moves.append(move | {"is_arrival": True, "types": json.dumps(own)})
        consumer.retired_at, consumer.has_left = None, False
        for kind, handler in own.items():
            period = consumer.periods.setdefault(kind, _Period(handler or "", at, at, is_over=True))
            period.since, period.started_at = None, min(period.started_at, at)
            period.is_over &= consumer.last_start > at


def _add_unfinished(consumer: _Consumer, name: str, both: str, since: int) -> None:
    """`both` has the two names, which may contain spaces."""
    is_old = both.startswith(f"{name} ")
    old = name if is_old else both.removesuffix(f" {name}")
    move: dict[str, Value] = {"from_consumer": old, "to_consumer": both.removeprefix(f"{old} ")}
    move |= {"retires": False, "started_at": since, "moved_at": None, "finished_at": None}
    consumer.moves.append(move | {"is_arrival": not is_old, "types": "{}"})
    consumer.is_moving = True


def _row(name: str, consumer: _Consumer) -> dict[str, Value]:
    has_group = not consumer.has_left and (consumer.retired_at is None or consumer.is_moving)
    return {
        "consumer": name,
        "location": "" if consumer.has_left else None,
        "source": "",
        "owns_group": has_group,
        "retired_at": consumer.retired_at,
        "resumed_at": consumer.resumed_at,
    }


def _period_row(period: _Period) -> dict[str, Value]:
    return {
        "handler": period.handler,
        "uses_inbox": False,
        "since": period.since,
        "started_at": period.started_at,
        "until": period.last_at if period.is_over else None,
    }
