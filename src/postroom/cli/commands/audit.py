"""The `audit` command: list the changes that operators made."""

from typing import Any

import typer

from postroom.cli.filters import Limit, NamedConsumers
from postroom.cli.output import echo, eprint, format_time, print_json, print_table
from postroom.cli.runtime import Json, examples
from postroom.cli.targets import Targets, outbox_field, run_on_targets
from postroom.operations import Lists
from postroom.store import AuditRecord

app = typer.Typer()

_MAX_DETAIL = 300
"""A change records up to 1000 ids; --json has all of them."""


@app.command(epilog=examples("postroom audit", "postroom audit --limit 20 --json"))
def audit(
    context: typer.Context,
    *,
    paths: NamedConsumers = None,
    limit: Limit = 100,
    as_json: Json = False,
) -> None:
    """List the changes that operators made to the outbox and the inboxes, newest first."""

    async def command(targets: Targets) -> None:
        pages = await targets.each(
            lambda own: Lists(own.postroom, own.consumers).audit(limit=limit)
        )
        targets.print_notices({name: page.warnings for name, page in pages.items()})
        records: list[dict[str, Any]] = [
            outbox_field(name) | _document(record) for name in pages for record in pages[name].items
        ]
        records = sorted(records, key=lambda record: record["at"], reverse=True)[:limit]
        if as_json:
            print_json({"count": len(records), "records": records})
        elif not records:
            echo("no changes are recorded")
        else:
            for record in records:
                record.update(at=format_time(record["at"]), detail=_short(record["detail"]))
            print_table(list(records[0]), (list(record.values()) for record in records))
            if len(records) == limit:
                eprint(f"the newest {limit}; more with --limit")

    run_on_targets(context, paths, command)


def _short(detail: str) -> str:
    return detail if len(detail) <= _MAX_DETAIL else f"{detail[:_MAX_DETAIL]}..."


def _document(record: AuditRecord) -> dict[str, Any]:
    return {
        "at": record.at,
        "actor": record.actor,
        "action": record.action,
        "count": record.count,
        "detail": record.detail,
    }
