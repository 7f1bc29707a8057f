"""A pause was lane 0 of a reserved route: its epoch was the time, and its owner the rest."""

from postroom.stores.upgrade.plain_sql import PlainSql, Value

_PREFIX = "postroom:pause:"
_CAUSES = {
    "a move has not finished": "unfinished_move",
    "it waits for an operator": "missing_move",
    "it has started with a handler that was moved": "older_code",
    "it has started without a handler that was moved to it": "older_code",
}
"""By the beginning of the reason."""


async def read(database: PlainSql) -> list[dict[str, Value]]:
    """Return the pauses as rows of the new table."""
    rows: list[dict[str, Value]] = []
    for since, owner in await database.select("lane", "epoch, owner", is_pause(database)):
        if owner:
            actor, _, rest = owner.partition("\n")
            reason, _, route = rest.partition("\n")
            causes = (cause for start, cause in _CAUSES.items() if reason.startswith(start))
            cause = next(causes, "failover" if actor == "on_failover" else "operator")
            rows.append(
                {"route": route, "since": since, "cause": cause, "actor": actor, "reason": reason}
            )
    return rows


async def convert(database: PlainSql) -> None:
    """Fill the table of pauses."""
    await database.fill("pause", await read(database))


async def delete_old_rows(database: PlainSql) -> None:
    """Delete the reserved lanes, also those of pauses that have ended."""
    await database.delete("lane", is_pause(database))


def is_pause(database: PlainSql) -> str:
    """Return the condition for the reserved lanes."""
    return f"route >= {database.literal(_PREFIX)} and route < {database.literal(_PREFIX + 'g')}"
