"""The overview and the doctor."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from starlette.responses import Response

from postroom._redact import redacted
from postroom.errors import StoreError
from postroom.message import State
from postroom.operations import RouteStatus, Status
from postroom.operations.history import History, sample_of
from postroom.operations.overview import Overview
from postroom.operations.totals import totals
from postroom.store import consumer_of, inbox_route
from postroom.web.charts import Chart, chart, round_count, round_seconds
from postroom.web.context import Context
from postroom.web.rendering import number, seconds

_STAGES = {"unsent": "Outbox", "queued": "Broker", "stored": "Inbox"}
_RATES = {"sent": "Sent", "handled": "Handled", "failed": "Failed"}
_COMMAND = re.compile(
    r" \(postroom (?P<page>dead|held) list"
    r"(?: --(?P<option>route|from) (?P<name>.+?))?(?: --consumer MODULE:CONSUMER)?\)$"
)
_WAITING = re.compile(r"(?:outbox \S+ )?(?P<kind>route|consumer) (?P<name>.+?): messages wait, ")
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
    return context.render(
        "overview.html",
        health=status.health,
        reasons=list(_reasons(context, status)),
        sample=sample_of(status),
        charts=charts,
        parts=status if isinstance(status, Status) else status.shared,
        routes=await _routes(context, status) if isinstance(status, Status) else (),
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


def _charts(history: History) -> Sequence[Chart]:
    counts = {one.at: one.counts for one in history.samples}
    ages = {one.at: one.ages for one in history.samples}
    rates = history.throughput.rates
    return [
        chart("Backlog", counts, _STAGES, text=number, round_up=round_count),
        chart("Age of the oldest message", ages, _STAGES, text=seconds, round_up=round_seconds),
        chart("Messages per second", rates, _RATES, text=number, round_up=round_count),
    ]


async def _routes(context: Context, status: Status) -> Sequence[RouteStatus]:
    """Add the configured routes that have no unsent rows, which a status leaves out."""
    idle = {
        one.name: RouteStatus(
            name=one.name, counts=dict.fromkeys(State, 0), oldest_at=None, errors=()
        )
        for one in (await context.target()).postroom.routes
        if consumer_of(one.name) is None
    }
    return list((idle | {one.name: one for one in status.routes}).values())


def _outbox_rows(status: Overview) -> Iterator[dict[str, object]]:
    """Yield the outboxes, those with problems first."""
    for name in sorted(status.outboxes, key=lambda name: not status.problems_of(name)):
        one = status.outboxes[name]
        if isinstance(one, Status):
            yield {"name": name, "health": one.health, "totals": totals(one), "relays": one.relays}
        else:
            yield {"name": name, "health": "unhealthy", "totals": None, "relays": ()}


def _reasons(context: Context, status: Status | Overview) -> Iterator[Reason]:
    if isinstance(status, Status):
        yield from (_reason(context, one) for one in status.problems)
        return
    yield from (_reason(context, one) for one in (*status.discovery, *status.shared.problems))
    for name in status.outboxes:
        for one in status.problems_of(name):
            yield _reason(context, f"outbox {name}: {one}", name)


def _reason(context: Context, problem: str, outbox: str | None = None) -> Reason:
    """Replace the command that a problem suggests with a link."""
    text, outbox = redacted(problem), outbox or context.outbox
    if _BLOCKED_KEYS.search(text):
        return Reason(text, context.url("held", outbox=outbox))
    if found := _WAITING.match(text):
        route = inbox_route(found["name"]) if found["kind"] == "consumer" else found["name"]
        return Reason(text, context.url("search", route=route, state="waiting", outbox=outbox))
    if (found := _COMMAND.search(text)) is None:
        return Reason(text)
    route = inbox_route(found["name"]) if found["option"] == "from" else found["name"]
    return Reason(text[: found.start()], context.url(found["page"], route=route, outbox=outbox))
