"""Gaps and their clearing were audit records with JSON; stall reports were failures of 2000."""

import json
from contextlib import suppress

from postroom.stores.upgrade.plain_sql import PlainSql, Value

_STALL_DATE = 946_684_800_000_000


async def convert(database: PlainSql) -> None:
    """Fill the table of gaps."""
    rows: list[dict[str, Value]] = []
    for _, _, action, detail, _ in await database.audit("gap", "clear-gap"):
        with suppress(ValueError, TypeError, KeyError):  # another program's record
            fields = json.loads(detail)
            rows.append(
                {
                    "id": str(len(rows)),
                    "group_name": str(fields["group"]),
                    "topic": str(fields["topic"]),
                    "log_name": str(fields["log"]),
                    "first_position": int(fields["start"]),
                    "end_position": int(fields["end"]),
                    "is_certain": bool(fields["is_certain"]),
                    "is_cleared": action == "clear-gap",
                }
            )
    await database.fill("gap", rows)


async def delete_old_rows(database: PlainSql) -> None:
    """Delete the stall reports, whose processes have stopped; people read the audit records."""
    await database.delete("failure", f"failed_at = {_STALL_DATE}")
