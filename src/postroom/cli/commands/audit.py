"""The `audit` command: list the changes that operators made."""

from collections.abc import Sequence

import typer

from postroom.cli.filters import Limit
from postroom.cli.output import echo, eprint, format_time, print_json, print_table
from postroom.cli.runtime import Json, examples, opened, run
from postroom.operations import Operations
from postroom.store import AuditRecord

app = typer.Typer()

_MAX_DETAIL = 300
"""A replay by cause records up to 1000 ids; --json has all of them."""


@app.command(epilog=examples("postroom audit", "postroom audit --limit 20 --json"))
def audit(context: typer.Context, *, limit: Limit = 100, as_json: Json = False) -> None:
    """List the changes that operators made to the outbox and the inboxes, newest first."""

    async def work() -> Sequence[AuditRecord]:
        async with opened(context) as postroom:
            return await Operations(postroom).audit(limit=limit)

    found = run(work())
    if as_json:
        print_json({"count": len(found), "records": [_document(record) for record in found]})
    elif not found:
        echo("no changes are recorded")
    else:
        columns = ("at", "actor", "action", "count", "detail")
        print_table(
            columns,
            ((format_time(r.at), r.actor, r.action, r.count, _short(r.detail)) for r in found),
        )
        if len(found) == limit:
            eprint(f"the newest {limit}; more with --limit")


def _short(detail: str) -> str:
    return detail if len(detail) <= _MAX_DETAIL else f"{detail[:_MAX_DETAIL]}..."


def _document(record: AuditRecord) -> dict[str, object]:
    return {
        "at": record.at,
        "actor": record.actor,
        "action": record.action,
        "count": record.count,
        "detail": record.detail,
    }
