"""Render a `Status`, or the `Overview` of many outboxes, as JSON or text."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import datetime
from itertools import groupby
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from postroom.broker import QueueStatus
from postroom.checks.finding import Program
from postroom.cli.outboxes import about, outboxes_by_item
from postroom.cli.output import age, build_table, format_time, printable, reworded
from postroom.message import State
from postroom.operations import BrokerStatus, RunningMessage, Status
from postroom.operations.notices import with_outbox_option
from postroom.operations.running import running_for
from postroom.operations.status import skips
from postroom.operations.status.model import Overview
from postroom.operations.status.problems import StatusFinding
from postroom.operations.status.totals import totals
from postroom.policies.route import DEFAULT_BROKER, type_title
from postroom.store import Pause
from postroom.store.lane import LANES
from postroom.store.tasks import ScheduleRecord
from postroom.store.workers import SkipCount

_COLUMNS = ("outbox", "health", "unsent", "oldest", "queued", "stored", "dead", "relays")
_LOCAL_COLUMNS = ("outbox", "health", "stored", "dead")
_SHOWN_TYPES = 10
_SHARED = ("consumers", "needs_broker", "broker", "brokers", "warnings", "notes")


def status_document(status: Status, outbox: str | None = None) -> dict[str, Any]:
    """Return the status as a JSON document; suggested commands name `outbox`."""
    return {
        "at": status.at,
        "health": status.health,
        "store": {"address": status.store, "schema_version": status.schema_version},
        "outbox": {
            "unsent": status.unsent,
            "dead": status.dead,
            "blocked_keys": status.blocked_keys,
            "routes": {
                route.name: {
                    **{state.value: count for state, count in route.counts.items()},
                    "oldest_unsent_at": route.oldest_at,
                    "oldest_unsent_seconds": _seconds(route.oldest_at, status.at),
                    "operator_pause": pause_document(route.operator_pause),
                }
                for route in status.routes
            },
        },
        "relays": [
            {
                "name": relay.name,
                "alive": relay.alive,
                "lanes": relay.lanes,
                "seen_at": relay.seen_at,
                "routes": list(relay.routes),
                "paused_routes": list(relay.paused_routes),
            }
            for relay in status.relays
        ],
        "consumers": {
            consumer.name: {
                **{state.value: count for state, count in consumer.counts.items()},
                "oldest_at": consumer.oldest_at,
                "oldest_seconds": _seconds(consumer.oldest_at, status.at),
                "running": consumer.running,
                "paused": consumer.paused,
                "pause_reason": consumer.pause_reason,
                "operator_pause": pause_document(consumer.operator_pause),
                "handled_ids": consumer.handled_ids,
                "attempts": [attempt_document(attempt, status.at) for attempt in consumer.attempts],
                "skipped": [_skip_document(total) for total in consumer.skipped],
            }
            for consumer in status.consumers
        },
        "periodic": [_schedule_document(status, schedule) for schedule in status.schedules],
        "needs_broker": status.needs_broker,
        "broker": _broker_document(status.brokers[0]),
        "brokers": {broker.name: _broker_document(broker) for broker in status.brokers[1:]},
        "problems": [finding.sentence(outbox) for finding in status.findings],
        "findings": [_finding_document(finding, outbox) for finding in status.findings],
        "warnings": _notices(status, "warning"),
        "notes": _notices(status, "note"),
    }


def _finding_document(finding: StatusFinding, outbox: str | None) -> dict[str, Any]:
    return {
        "code": finding.code,
        "severity": finding.severity,
        "about": finding.about,
        "problem": finding.problem,
        "cure": finding.rendered(outbox).fix,
        "link": finding.link,
    }


def _skip_document(total: SkipCount) -> dict[str, Any]:
    return {
        "reason": total.reason,
        "type": total.type,
        "count": total.count,
        "first_at": total.first_at,
        "last_at": total.last_at,
    }


def _schedule_document(status: Status, schedule: ScheduleRecord) -> dict[str, Any]:
    runs = status.runs_of(schedule)
    return {
        "name": schedule.name,
        "consumer": schedule.consumer,
        "schedule": schedule.expression,
        "timezone": schedule.timezone,
        "state": status.state_of(schedule),
        "last_run_at": runs.last_run_at,
        "last_result": runs.last_result,
        "last_tick": schedule.last_tick,
        "next_tick": schedule.next_tick,
        "late": status.is_late(schedule),
        "operator_pause": pause_document(runs.operator_pause),
    }


def pause_document(pause: Pause | None) -> dict[str, Any] | None:
    """Return an operator's pause as a JSON document."""
    return {"since": pause.since, "actor": pause.actor, "reason": pause.reason} if pause else None


def attempt_document(attempt: RunningMessage, now: datetime) -> dict[str, Any]:
    """Return a running attempt as a JSON document."""
    return asdict(attempt) | {"seconds": _seconds(attempt.started_at, now)}


def attempt_lines(status: Status, outbox: str | None = None) -> list[Text]:
    """Render the running attempts; a table would wrap their ids, which must be easy to copy."""
    lines = []
    for attempt in status.attempts:
        place = f"consumer {attempt.consumer}" + (f" of outbox {outbox}" if outbox else "")
        facts = [place, f"attempt {attempt.attempt}", running_for(attempt, status.at)]
        if attempt.cancelled_by is not None:
            facts.append(f"cancelled by {attempt.cancelled_by}")
        texts = [f"running {attempt.message_id}  {attempt.handler}", f"  {', '.join(facts)}"]
        if attempt.progress:
            texts.append(f"  progress: {attempt.progress}")
        lines += [Text(printable(text, kept="")) for text in texts]
    return [*lines, Text()] if lines else []


def status_screen(status: Status, outbox: str | None, program: Program) -> RenderableType:
    """Render the status for the terminal; suggested commands name `outbox`."""
    routes = _outbox_table(status) if status.routes else Text("the outbox is empty")
    problems = [finding.sentence(outbox, program) for finding in status.findings]
    return Group(
        *([] if outbox is None else [Text(f"outbox  {outbox}")]),
        Text(f"store   {status.store}, schema version {status.schema_version}"),
        *_broker_lines(status),
        Text(),
        *([routes, Text()] if status.needs_broker else []),
        *tables(status),
        *_problem_lines(status, [*problems, *_warnings(status)]),
    )


def tables(status: Status) -> list[RenderableType]:
    """Render the relays, consumers, running attempts, periodic tasks and queues that exist."""
    parts: list[RenderableType] = []
    if status.relays:
        parts += [_relay_table(status), Text()]
    if status.consumers:
        parts += [_consumer_table(status), Text()]
        parts += [*_scheduled_lines(status), *attempt_lines(status)]
        parts += _skip_table({None: status})
    if status.schedules:
        parts += [_schedule_table(status), Text()]
    if queues := [queue for broker in status.brokers for queue in broker.queues or ()]:
        parts += [_queue_table(status.brokers, status.at), Text()]
    owners = {
        (queue.group, owner, ", ".join(map(str, partitions)))
        for queue in queues
        for owner, partitions in (queue.owners or {}).items()
    }
    if owners:
        parts += [build_table(("group", "owner", "partitions"), sorted(owners)), Text()]
    return parts


def _problem_lines(
    status: Status, problems: Sequence[str], outbox_notes: Sequence[str] = ()
) -> list[Text]:
    """Render these problems and warnings, the status's notes, and those on skips elsewhere."""
    lines = [
        Text(printable(f"! {reworded(problem)}", kept=""), style="yellow") for problem in problems
    ]
    notes = [*_notices(status, "note"), *outbox_notes]
    if not problems and (outbox_notes or _skip_notes(status)):
        lines.append(Text("messages may be skipped or repeated by mistake", style="yellow"))
    elif not problems:
        scope = " in what can be inspected" if notes else ""
        lines.append(Text(f"no problems found{scope}", style="green"))
    return lines + [Text(printable(f"note: {each}", kept="")) for each in notes]


def _skip_notes(status: Status) -> list[str]:
    return [notice.message for notice in status.warnings if notice.code == skips.CODE]


def _notices(status: Status, level: str) -> list[str]:
    return [notice.message for notice in status.warnings if notice.level == level]


def _warnings(status: Status) -> list[str]:
    return [f"warning: {text}" for text in _notices(status, "warning")]


def _seconds(since: datetime | None, now: datetime) -> float | None:
    return None if since is None else (now - since).total_seconds()


def _queue_document(queue: QueueStatus) -> dict[str, Any]:
    """Leave out its gaps, which may have been cleared; the problems have the open ones."""
    return {name: value for name, value in asdict(queue).items() if name != "gaps"}


def _broker_document(broker: BrokerStatus) -> dict[str, Any]:
    return {
        "address": broker.url,
        "reachable": broker.reachable,
        "error": broker.error,
        "queues": None if broker.queues is None else list(map(_queue_document, broker.queues)),
        "dead_letters": broker.dead_letters,
    }


def _broker_lines(status: Status) -> list[Text]:
    """Render each broker's URL and state, unless the application needs none."""
    return [_broker_line(broker) for broker in status.brokers] if status.needs_broker else []


def _broker_line(broker: BrokerStatus) -> Text:
    name = "" if broker.name == DEFAULT_BROKER else f" ({broker.name})"
    state = "" if broker.error is None else ": not ready" if broker.reachable else ": unreachable"
    return Text(f"broker  {broker.url}{name}{state}")


def _outbox_table(status: Status) -> RenderableType:
    rows = [
        (one.name, *one.counts.values(), age(one.oldest_at, status.at)) for one in status.routes
    ]
    return build_table(("route", *(state.value for state in State), "oldest unsent"), rows)


def _relay_table(status: Status) -> RenderableType:
    rows = [
        (
            relay.name,
            "alive" if relay.alive else "gone",
            relay.lanes,
            f"{age(relay.seen_at, status.at)} ago",
            ", ".join(relay.routes),
            ", ".join(relay.paused_routes),
        )
        for relay in status.relays
    ]
    columns = ("relay", "state", f"lanes ({LANES} per route)", "heartbeat", "routes", "paused")
    return build_table(columns, rows)


def _consumer_table(status: Status) -> RenderableType:
    states = (State.WAITING, State.HELD, State.DEAD)
    rows = [
        (
            inbox.name,
            inbox.counts[State.READY] - inbox.started,
            len(inbox.attempts),
            *(inbox.counts[state] for state in states),
            age(inbox.oldest_at, status.at),
            max(inbox.running, sum(worker.is_alive for worker in inbox.workers)),
            inbox.handled_ids,
        )
        for inbox in status.consumers
    ]
    columns = ("consumer", "ready", "running", *states, "oldest", "workers", "handled ids")
    return build_table(columns, rows)


def _scheduled_lines(status: Status) -> list[Text]:
    """Render the counts of delayed messages; another column would not fit in 80 characters."""
    lines = [
        Text(printable(f"consumer {inbox.name}: {count} scheduled for later", kept=""))
        for inbox in status.consumers
        if (count := inbox.counts[State.SCHEDULED])
    ]
    return [*lines, Text()] if lines else []


def _skip_table(statuses: Mapping[str | None, Status]) -> list[RenderableType]:
    """Render the largest counts of each consumer and reason; the statuses are by outbox."""
    rows: list[tuple[object, ...]] = []
    for outbox, status in statuses.items():
        for inbox in status.consumers:
            name = inbox.name if outbox is None else f"{inbox.name} of {outbox}"
            for reason, group in groupby(inbox.skipped, key=lambda total: total.reason):
                counts = list(group)
                for total in counts[:_SHOWN_TYPES]:
                    times = (f"{age(at, status.at)} ago" for at in (total.first_at, total.last_at))
                    rows.append((name, reason, type_title(total.type), total.count, *times))
                if rest := counts[_SHOWN_TYPES:]:
                    count = sum(total.count for total in rest)
                    rows.append((name, reason, "others, which --json lists", count, None, None))
    columns = ("consumer", "skipped as", "type", "count", "first", "last")
    return [build_table(columns, rows), Text()] if rows else []


def _schedule_table(status: Status) -> RenderableType:
    rows = [
        (
            schedule.name,
            f"{schedule.expression} ({schedule.timezone})",
            _last_run(status, schedule),
            format_time(schedule.next_tick),
            status.state_of(schedule),
        )
        for schedule in status.schedules
    ]
    return build_table(("periodic task", "schedule", "last run", "next tick", "state"), rows)


def _last_run(status: Status, schedule: ScheduleRecord) -> str:
    runs = status.runs_of(schedule)
    if runs.last_run_at is None and runs.activity == "running":
        return "running now"
    if runs.last_run_at is None:
        return "none yet" if schedule.last_tick is None else "none recorded"
    return f"{format_time(runs.last_run_at)} {runs.last_result}"


def _queue_table(brokers: Sequence[BrokerStatus], now: datetime) -> RenderableType:
    rows = [
        (
            queue.group or "(none)",
            queue.topic,
            queue.ready,
            queue.out if broker.counts_in_flight else "?",
            "?" if queue.delayed is None else queue.delayed,
            queue.dead,
            age(queue.oldest_at, now),
            "?" if queue.consumers is None else queue.consumers,
        )
        for broker in brokers
        for queue in broker.queues or ()
    ]
    columns = ("group", "topic", "ready", "in flight", "delayed", "dead", "oldest", "consumers")
    return build_table(columns, rows)


def overview_document(overview: Overview) -> dict[str, Any]:
    """Return the overview as a JSON document."""
    shared = status_document(overview.shared)
    return {
        "at": overview.shared.at,
        "health": overview.health,
        "outboxes": {name: _outbox_document(name, one) for name, one in overview.outboxes.items()},
        **{key: shared[key] for key in _SHARED},
        "problems": list(overview.problems),
    }


def overview_screen(overview: Overview, program: Program) -> RenderableType:
    """Render one row for each outbox, then what they share, then the problems."""
    rows = [_overview_row(name, one) for name, one in overview.outboxes.items()]
    own = outboxes_by_item({name: overview.findings_of(name) for name in overview.outboxes})
    problems = [
        *overview.discovery,
        *(finding.sentence(None, program) for finding in overview.shared.findings),
        *(
            about(names, "") + finding.sentence(None if names[1:] else names[0], program)
            for finding, names in own.items()
        ),
    ]
    readable: dict[str | None, Status] = {
        name: status for name, status in overview.outboxes.items() if isinstance(status, Status)
    }
    problems += _warnings(overview.shared)
    problems += [
        f"warning: outbox {name}: {text}"
        for name, status in readable.items()
        for text in _notices(status, "warning")
    ]
    notes = [f"outbox {name}: {note}" for name in readable for note in _skip_notes(readable[name])]
    return Group(
        *_broker_lines(overview.shared),
        Text(),
        _overview_table(rows, needs_broker=overview.shared.needs_broker)
        if rows
        else Text("there is no outbox"),
        Text(),
        *(line for name, status in readable.items() for line in attempt_lines(status, name)),
        *_skip_table(readable),
        *tables(overview.shared),
        *_problem_lines(overview.shared, problems, notes),
    )


def overview_totals(overview: Overview) -> Mapping[str, int]:
    """Return the totals of all outboxes that could be read."""
    statuses = (overview.shared, *overview.outboxes.values())
    each = [totals(one) for one in statuses if isinstance(one, Status)]
    return {key: sum(one[key] for one in each) for key in each[0]}


def _outbox_document(name: str, status: Status | str) -> dict[str, Any]:
    if isinstance(status, str):
        return {"health": "unhealthy", "error": with_outbox_option(status, name)}
    return {**status_document(status, name), "error": None}


def _overview_table(rows: list[tuple[object, ...]], *, needs_broker: bool) -> RenderableType:
    columns = _COLUMNS if needs_broker else _LOCAL_COLUMNS
    return build_table(columns, [[row[_COLUMNS.index(name)] for name in columns] for row in rows])


def _overview_row(name: str, status: Status | str) -> tuple[object, ...]:
    if isinstance(status, str):
        return (name, "unavailable", *[None] * (len(_COLUMNS) - 2))
    counts = totals(status)
    oldest = min((one.oldest_at for one in status.routes if one.oldest_at), default=None)
    return (
        name,
        status.health,
        counts["unsent"],
        age(oldest, status.at),
        counts["queued"],
        counts["stored"],
        counts["dead"],
        sum(one.alive for one in status.relays),
    )
