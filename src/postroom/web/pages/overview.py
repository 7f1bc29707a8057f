"""The overview and the doctor."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from starlette.responses import JSONResponse, Response

from postroom.app import Postroom
from postroom.errors import StoreError
from postroom.message import State
from postroom.operations import ConsumerStatus, RouteStatus, Status
from postroom.operations.groups import consumer_of_group, queue_size
from postroom.operations.notices import Notice, broker_title
from postroom.operations.status.history import History, sample_of
from postroom.operations.status.model import Overview
from postroom.operations.status.problems import ProblemCode, StatusFinding
from postroom.operations.status.totals import routes_of
from postroom.store import consumer_of
from postroom.web.charts import Chart, chart, round_count, round_seconds, time_axis
from postroom.web.context import Context
from postroom.web.reasons import Reason, reason_of, warning_of
from postroom.web.rendering import HEADERS, number, seconds

_STAGES = {"unsent": "Outbox", "queued": "Broker", "stored": "Inbox"}
_RATES = {"sent": "Sent", "handled": "Handled", "failed": "Failed"}
_COUNTED_PAGES = {"dead": "dead", "held": "blocked_keys", "scheduled": "scheduled"}
_NOT_READ = {"broker_not_listed", "inbox_not_found"}
"""The notes about backlogs to which no health rule could be applied."""


@dataclass(frozen=True, slots=True)
class Figure:
    """A count; only a lower bound unless it is `complete`."""

    value: int
    complete: bool

    def __str__(self) -> str:
        """Return a text such as `12`, `≥ 12` or `unknown`."""
        if self.complete:
            return number(self.value)
        return f"≥ {number(self.value)}" if self.value else "unknown"


async def overview(context: Context) -> Response:
    """Show the health, the charts and the parts of one outbox, or of all."""
    history = context.targets.history
    status: Status | Overview | str
    charts: Sequence[Chart]
    try:
        if context.outbox is not None:
            history = (await context.target()).history
    except StoreError as error:
        status, charts = f"cannot read the database: {error.reason}", []
    else:
        status = await history.read()
        charts = _charts(history, _unused_series(status))
    if isinstance(status, str):
        reasons = [_outage(context, ProblemCode.DATABASE_DOWN, status)]
        return context.render("overview.html", health="unhealthy", reasons=reasons, charts=charts)
    sample, notices = sample_of(status), _notices(status)
    parts = status if isinstance(status, Status) else status.shared
    postroom = (await context.target()).postroom if isinstance(status, Status) else None
    return context.render(
        "overview.html",
        health=status.health,
        reasons=list(_reasons(context, status)),
        warnings=[warning_of(context, one, name) for one, name in notices if one.level != "note"],
        is_partial=not all(sample.complete.values())
        or any(notice.code in _NOT_READ for notice, _ in notices),
        sample=sample,
        figures=_figures_of(status),
        charts=charts,
        parts=parts,
        unread=list(_unread(status)),
        consumers=list(_consumer_rows(parts, None if postroom is None else postroom.name)),
        routes=() if postroom is None else _routes(postroom, parts),
        unrelayed={
            route.name
            for route in (postroom.routes if postroom else ())
            if route.external or not route.uses_broker
        },
        outboxes=None if isinstance(status, Status) else list(_outbox_rows(status)),
    )


async def doctor(context: Context) -> Response:
    """Show the findings of all checks that change nothing."""
    target = await context.target()
    report = await context.operations(target).checks(*target.consumers)
    current = [one for one in (*report.health, *report.warnings) if isinstance(one, StatusFinding)]
    return context.render(
        "doctor.html",
        report=report,
        warnings=[finding for finding in report.warnings if not isinstance(finding, StatusFinding)],
        findings=[finding for finding in report.findings if not isinstance(finding, StatusFinding)],
        reasons=[reason_of(context, finding) for finding in current],
    )


async def navigation_counts(context: Context) -> Response:
    """Return the counts by page; the browser asks separately, so that no page waits for them."""
    counts = dict.fromkeys(_COUNTED_PAGES, "unknown")
    with suppress(StoreError):
        source = context.targets if context.outbox is None else await context.target()
        if not isinstance(status := await source.history.read(), str):
            figures = _figures_of(status)
            counts = {page: str(figures[name]) for page, name in _COUNTED_PAGES.items()}
    return JSONResponse(counts, headers=HEADERS)


def _unused_series(status: Status | Overview | str) -> set[str]:
    parts = status.shared if isinstance(status, Overview) else status
    return set() if isinstance(parts, str) or parts.needs_broker else {"unsent", "queued", "sent"}


def _charts(history: History, unused: set[str]) -> Sequence[Chart]:
    stages = {name: label for name, label in _STAGES.items() if name not in unused}
    outcomes = {name: label for name, label in _RATES.items() if name not in unused}
    counts, ages = {}, {}
    for sample in history.samples:
        # A sample has 0 for a stage that could not be read, which must not be drawn.
        known = [name for name in stages if sample.complete[name] or sample.counts[name]]
        counts[sample.at] = {name: sample.counts[name] for name in known}
        ages[sample.at] = {name: age for name, age in sample.ages.items() if name in known}
    rates = history.throughput.rates
    draw = partial(chart, axis=time_axis([*counts, *rates]))
    return [
        draw("Backlog", counts, stages, text=number, round_up=round_count),
        draw("Age of the oldest message", ages, stages, text=seconds, round_up=round_seconds),
        draw("Messages per second", rates, outcomes, text=number, round_up=round_count),
    ]


def _routes(postroom: Postroom, status: Status) -> Sequence[RouteStatus]:
    """Add the configured routes that have no unsent rows, which a status leaves out."""
    idle = {
        one.name: RouteStatus(
            name=one.name, counts=dict.fromkeys(State, 0), oldest_at=None, errors=()
        )
        for one in postroom.routes
        if consumer_of(one.name) is None
    }
    return list((idle | {one.name: one for one in status.routes}).values())


def _unread(status: Status | Overview) -> Iterator[str]:
    """Name the databases and brokers that cannot be read, which the totals leave out."""
    if isinstance(status, Overview):
        yield from _unread(status.shared)
        yield from (
            f"outbox {name}" for name, one in status.outboxes.items() if isinstance(one, str)
        )
    else:
        yield from (
            f"the database of {name}" for name, why in status.consumer_databases.items() if why
        )
        yield from (f"the {broker_title(one.name)}" for one in status.brokers if one.error)


def _worst_first(status: Overview) -> Sequence[str]:
    def rank(name: str) -> tuple[bool, bool]:
        return isinstance(status.outboxes[name], Status), not status.problems_of(name)

    return sorted(status.outboxes, key=rank)


def _outbox_rows(status: Overview) -> Iterator[dict[str, object]]:
    for name in _worst_first(status):
        one = status.outboxes[name]
        if isinstance(one, Status):
            yield {
                "name": name,
                "health": one.health,
                "warnings": sum(notice.level == "warning" for notice in one.warnings),
                "totals": _figures_of(one),
                "relays": one.relays,
            }
        else:
            yield {"name": name, "health": "unhealthy", "totals": None, "relays": ()}


def _reasons(context: Context, status: Status | Overview) -> Iterator[Reason]:
    if isinstance(status, Status):
        yield from (reason_of(context, finding) for finding in status.findings)
        return
    yield from (_outage(context, ProblemCode.DISCOVERY_FAILED, text) for text in status.discovery)
    yield from _reasons(context, status.shared)
    for name in _worst_first(status):
        yield from (reason_of(context, finding, name) for finding in status.findings_of(name))


def _outage(context: Context, code: ProblemCode, problem: str) -> Reason:
    return reason_of(context, StatusFinding(code=code, about="", problem=problem).with_next_step())


def _notices(status: Status | Overview) -> list[tuple[Notice, str | None]]:
    """Return the warnings and notes, each with the name of its outbox among many."""
    if isinstance(status, Status):
        return [(notice, None) for notice in status.warnings]
    readable = {name: one for name, one in status.outboxes.items() if isinstance(one, Status)}
    own = [(notice, name) for name, one in readable.items() for notice in one.warnings]
    return [*_notices(status.shared), *own]


def _figures_of(status: Status | Overview) -> Mapping[str, Figure]:
    """Return the counts of a `Sample`, and `backlog` and `scheduled`."""
    parts = [status] if isinstance(status, Status) else [status.shared, *status.outboxes.values()]
    readable = [part for part in parts if isinstance(part, Status)]
    sample = sample_of(status)
    figures = {name: Figure(sample.counts[name], read) for name, read in sample.complete.items()}
    stages = [figures[stage] for stage in ("unsent", "queued", "stored")]
    scheduled = sum(one.counts[State.SCHEDULED] for part in readable for one in routes_of(part))
    scheduled += sum(inbox.counts[State.SCHEDULED] for part in readable for inbox in part.consumers)
    return figures | {
        "backlog": Figure(
            sum(stage.value for stage in stages), all(stage.complete for stage in stages)
        ),
        "scheduled": Figure(scheduled, sample.complete["stored"]),
    }


def _consumer_rows(
    status: Status, outbox: str | None
) -> Iterator[tuple[ConsumerStatus, Figure, Figure]]:
    """Yield each consumer, its backlog in the brokers, and its dead letters in both places."""
    all_queues = [queue for broker in status.brokers for queue in broker.queues or ()]
    all_listed = all(broker.queues is not None for broker in status.brokers)
    any_unread = any(broker.error or broker.unlisted for broker in status.brokers)
    for consumer in status.consumers:
        name = consumer.name
        queues = [queue for queue in all_queues if consumer_of_group(outbox, queue.group) == name]
        queued = sum(map(queue_size, queues))
        dead = consumer.counts[State.DEAD] + sum(queue.dead for queue in queues)
        running = consumer.running or max((queue.consumers or 0 for queue in queues), default=0)
        running = running or len({attempt.worker for attempt in consumer.attempts})
        times = [consumer.oldest_at, *(queue.oldest_at for queue in queues)]
        oldest_at = min(filter(None, times), default=None)
        counts = {**consumer.counts, State.READY: consumer.counts[State.READY] - consumer.started}
        yield (
            replace(consumer, running=running, oldest_at=oldest_at, counts=counts),
            Figure(queued, all_listed or bool(queues)),
            Figure(dead, bool(queues) or not any_unread),
        )
