"""Render the `Overview` of many outboxes as JSON or text."""

from collections.abc import Mapping
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from postroom.checks.finding import Program
from postroom.cli.outboxes import about, outboxes_by_item
from postroom.cli.output import age, build_table
from postroom.cli.views.status import (
    attempt_lines,
    broker_lines,
    problem_lines,
    status_document,
    tables,
)
from postroom.operations import Status
from postroom.operations.notices import with_outbox_option
from postroom.operations.status.model import Overview
from postroom.operations.status.totals import totals

_COLUMNS = ("outbox", "health", "unsent", "oldest", "queued", "stored", "dead", "relays")
_LOCAL_COLUMNS = ("outbox", "health", "stored", "dead")
_SHARED = ("consumers", "needs_broker", "broker", "brokers", "warnings", "notes")


def overview_document(overview: Overview) -> dict[str, Any]:
    """Return the overview as a JSON document."""
    shared = status_document(overview.shared)
    return {
        "at": overview.shared.at,
        "health": overview.health,
        "outboxes": {name: _document(name, one) for name, one in overview.outboxes.items()},
        **{key: shared[key] for key in _SHARED},
        "problems": list(overview.problems),
    }


def overview_screen(overview: Overview, program: Program) -> RenderableType:
    """Render one row for each outbox, then what they share, then the problems."""
    rows = [_row(name, one) for name, one in overview.outboxes.items()]
    own = outboxes_by_item({name: overview.findings_of(name) for name in overview.outboxes})
    problems = [
        *overview.discovery,
        *(finding.sentence(None, program) for finding in overview.shared.findings),
        *(
            about(names, "") + finding.sentence(None if names[1:] else names[0], program)
            for finding, names in own.items()
        ),
    ]
    return Group(
        *broker_lines(overview.shared),
        Text(),
        _table(rows, needs_broker=overview.shared.needs_broker)
        if rows
        else Text("there is no outbox"),
        Text(),
        *(
            line
            for name, status in overview.outboxes.items()
            if isinstance(status, Status)
            for line in attempt_lines(status, name)
        ),
        *tables(overview.shared),
        *problem_lines(overview.shared, problems),
    )


def overview_totals(overview: Overview) -> Mapping[str, int]:
    """Return the totals of all outboxes that could be read."""
    statuses = (overview.shared, *overview.outboxes.values())
    each = [totals(one) for one in statuses if isinstance(one, Status)]
    return {key: sum(one[key] for one in each) for key in each[0]}


def _document(name: str, status: Status | str) -> dict[str, Any]:
    if isinstance(status, str):
        return {"health": "unhealthy", "error": with_outbox_option(status, name)}
    return {**status_document(status, name), "error": None}


def _table(rows: list[tuple[object, ...]], *, needs_broker: bool) -> RenderableType:
    columns = _COLUMNS if needs_broker else _LOCAL_COLUMNS
    return build_table(columns, [[row[_COLUMNS.index(name)] for name in columns] for row in rows])


def _row(name: str, status: Status | str) -> tuple[object, ...]:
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
