"""The overview and the doctor."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from starlette.responses import JSONResponse, Response

from postroom.app import Postroom
from postroom.errors import StoreError
from postroom.message import State
from postroom.operations import RouteStatus, Status
from postroom.operations.notices import broker_title
from postroom.operations.status.history import History, sample_of
from postroom.operations.status.model import Overview
from postroom.store import consumer_of, inbox_route
from postroom.web.charts import Chart, chart, round_count, round_seconds, time_axis
from postroom.web.context import Context
from postroom.web.figures import consumer_rows, figures_of
from postroom.web.rendering import HEADERS, number, seconds

_STAGES = {"unsent": "Outbox", "queued": "Broker", "stored": "Inbox"}
_RATES = {"sent": "Sent", "handled": "Handled", "failed": "Failed"}
_COUNTED_PAGES = {"dead": "dead", "held": "blocked_keys", "scheduled": "scheduled"}
_COMMAND = re.compile(
    r" \(postroom (?P<page>dead|held) list"
    r"(?: --(?P<option>route|from) (?P<name>.+?))?(?: --consumer MODULE:CONSUMER)?\)$"
)
_WAITING = re.compile(r"(?:outbox \S+ )?(?P<kind>route|consumer) (?P<name>.+?): messages wait, ")
_BEFORE_ERROR = r"messages wait, because |consumer .*?\bpaused\b.*?(?=\b[A-Z]\w*: )"
_BLOCKED_KEYS = re.compile(r"blocked keys? in its database$")


@dataclass(frozen=True, slots=True)
class Reason:
    """A problem, and the page that shows its messages."""

    text: str
    url: str | None = None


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
        charts = _charts(history)
    if isinstance(status, str):
        return context.render(
            "overview.html", health="unhealthy", reasons=[_reason(context, status)], charts=charts
        )
    parts = status if isinstance(status, Status) else status.shared
    postroom = (await context.target()).postroom if isinstance(status, Status) else None
    return context.render(
        "overview.html",
        health=status.health,
        reasons=list(_reasons(context, status)),
        sample=sample_of(status),
        figures=figures_of(status),
        charts=charts,
        parts=parts,
        unread=list(_unread(status)),
        consumers=list(consumer_rows(parts, None if postroom is None else postroom.name)),
        routes=() if postroom is None else _routes(postroom, parts),
        outboxes=None if isinstance(status, Status) else list(_outbox_rows(status)),
    )


async def doctor(context: Context) -> Response:
    """Show the findings of all checks that change nothing."""
    target = await context.target()
    report = await context.operations(target).checks(*target.consumers)
    current = [one for one in report.findings if one.about == "status"]
    return context.render(
        "doctor.html",
        report=report,
        findings=[one for one in report.findings if one not in current],
        reasons=[_reason(context, one.problem) for one in current],
    )


async def navigation_counts(context: Context) -> Response:
    """Return the counts by page; the browser asks separately, so that no page waits for them."""
    counts = dict.fromkeys(_COUNTED_PAGES, "unknown")
    with suppress(StoreError):
        source = context.targets if context.outbox is None else await context.target()
        if not isinstance(status := await source.history.read(), str):
            figures = figures_of(status)
            counts = {page: str(figures[name]) for page, name in _COUNTED_PAGES.items()}
    return JSONResponse(counts, headers=HEADERS)


def _charts(history: History) -> Sequence[Chart]:
    counts, ages = {}, {}
    for sample in history.samples:
        # A sample has 0 for a stage that could not be read, which must not be drawn.
        known = [name for name in _STAGES if sample.complete[name] or sample.counts[name]]
        counts[sample.at] = {name: sample.counts[name] for name in known}
        ages[sample.at] = {name: age for name, age in sample.ages.items() if name in known}
    rates = history.throughput.rates
    draw = partial(chart, axis=time_axis([*counts, *rates]))
    return [
        draw("Backlog", counts, _STAGES, text=number, round_up=round_count),
        draw("Age of the oldest message", ages, _STAGES, text=seconds, round_up=round_seconds),
        draw("Messages per second", rates, _RATES, text=number, round_up=round_count),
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
                "totals": figures_of(one),
                "relays": one.relays,
            }
        else:
            yield {"name": name, "health": "unhealthy", "totals": None, "relays": ()}


def _reasons(context: Context, status: Status | Overview) -> Iterator[Reason]:
    if isinstance(status, Status):
        yield from (_reason(context, one) for one in status.problems)
        return
    yield from (_reason(context, one) for one in (*status.discovery, *status.shared.problems))
    for name in _worst_first(status):
        for one in status.problems_of(name):
            yield _reason(context, f"outbox {name}: {one}", name)


def _reason(context: Context, problem: str, outbox: str | None = None) -> Reason:
    """Replace the command that a problem suggests with a link."""
    text, outbox = context.quoting_error(problem, _BEFORE_ERROR), outbox or context.outbox
    if _BLOCKED_KEYS.search(text):
        return Reason(text, context.url("held", outbox=outbox))
    if found := _WAITING.match(text):
        route = inbox_route(found["name"]) if found["kind"] == "consumer" else found["name"]
        return Reason(text, context.url("search", route=route, state="waiting", outbox=outbox))
    if (found := _COMMAND.search(text)) is None:
        return Reason(text)
    route = inbox_route(found["name"]) if found["option"] == "from" else found["name"]
    return Reason(text[: found.start()], context.url(found["page"], route=route, outbox=outbox))
