"""The overview and the doctor."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from starlette.responses import Response

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.errors import StoreError
from postroom.message import State
from postroom.operations import ConsumerStatus, RouteStatus, Status
from postroom.operations.groups import consumer_of_group
from postroom.operations.notices import broker_title
from postroom.operations.status.history import History, sample_of
from postroom.operations.status.model import Overview
from postroom.operations.status.totals import totals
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
    parts = status if isinstance(status, Status) else status.shared
    postroom = (await context.target()).postroom if isinstance(status, Status) else None
    return context.render(
        "overview.html",
        health=status.health,
        reasons=list(_reasons(context, status)),
        sample=sample_of(status),
        charts=charts,
        parts=parts,
        unread=list(_unread(status)),
        consumers=list(_consumer_rows(parts, None if postroom is None else postroom.name)),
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


def _charts(history: History) -> Sequence[Chart]:
    counts = {one.at: one.counts for one in history.samples}
    ages = {one.at: one.ages for one in history.samples}
    rates = history.throughput.rates
    return [
        chart("Backlog", counts, _STAGES, text=number, round_up=round_count),
        chart("Age of the oldest message", ages, _STAGES, text=seconds, round_up=round_seconds),
        chart("Messages per second", rates, _RATES, text=number, round_up=round_count),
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


def _consumer_rows(status: Status, outbox: str | None) -> Iterator[ConsumerStatus]:
    """Add what only a broker knows: in `broker` mode, its processes and its dead letters."""
    queues = [queue for broker in status.brokers for queue in broker.queues or ()]
    for one in status.consumers:
        own = [queue for queue in queues if consumer_of_group(outbox, queue.group) == one.name]
        dead = one.counts[State.DEAD] + sum(queue.dead for queue in own)
        running = one.running or max((queue.consumers or 0 for queue in own), default=0)
        yield replace(one, counts={**one.counts, State.DEAD: dead}, running=running)


def _worst_first(status: Overview) -> Sequence[str]:
    def rank(name: str) -> tuple[bool, bool]:
        return isinstance(status.outboxes[name], Status), not status.problems_of(name)

    return sorted(status.outboxes, key=rank)


def _outbox_rows(status: Overview) -> Iterator[dict[str, object]]:
    for name in _worst_first(status):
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
    for name in _worst_first(status):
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
