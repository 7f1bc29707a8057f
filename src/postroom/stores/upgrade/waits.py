"""Why a row waited or was dead, and whether it was replayed, were parts of its error."""

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from itertools import batched

from postroom._internal.clock import to_micros
from postroom.stores.upgrade.pauses import is_pause
from postroom.stores.upgrade.plain_sql import PlainSql, Value

_REPLAYED = "[postroom-replay]"
_RUNNING_IN = "its handler is still running in "
_BY_TEXT = {
    "it waits for another worker's attempt at it": "peer",
    "its handler is still running": "peer",
    "it waits for a running message of its key": "key",
    "its handler was interrupted": "interrupted",
    "it was identified again, and waits for its turn": "identified_again",
    "the process lost its lease during the call": "lease_lost",
    "expired while it waited": "expired",
}
_BY_BEGINNING = {
    "another transaction has locked its inbox row: ": "locked",
    "cancelled by ": "cancelled",
    "no handler takes ": "no_handler",
    "no class reads revision ": "no_class",
    "waits for version ": "version",
    "the handler ended the consumer's transaction": "committed",
}
_HOOK = re.compile(r"\non_failure was queued as ([0-9a-f-]{36})\Z")
_VERSION_WAIT = re.compile(r", since (\S+)(?: \(([\d.]+) s of patience used by (\S+)\))?\Z")
_ROWS_PER_STEP = 500


async def convert(database: PlainSql) -> None:
    """Fill the new columns of the unsent rows."""
    # A frozen worker may still have its lanes' epochs. Their owners stay, as after a crash.
    is_owned = f"owner is not null and not ({is_pause(database)})"
    await database.update("lane", "epoch = epoch + 1", is_owned)
    for seqs in batched(await _seqs_with_errors(database), _ROWS_PER_STEP, strict=False):
        rows = await database.select("outbox", "seq, error", _among(seqs))
        changes = {seq: columns for seq, error in rows if error and (columns := _columns(error))}
        names = sorted({name for columns in changes.values() for name in columns})
        if names:
            assignments = ", ".join(_assignment(database, name, changes) for name in names)
            await database.update("outbox", assignments, _among(changes))


async def delete_old_rows(database: PlainSql) -> None:
    """Keep the errors, which people read."""


async def _seqs_with_errors(database: PlainSql) -> list[int]:
    """Each condition is that of an index; a scheduled row has no error."""
    blocks = "blocks" if database.driver == "postgresql" else "blocks = 1"
    conditions = (
        "state = 'ready'",
        "state = 'waiting' and due_at is not null",
        f"state = 'held' and {blocks} and {database.column('key')} is not null",
        "state = 'dead'",
    )
    return [
        seq
        for condition in conditions
        for (seq,) in await database.select("outbox", "seq", f"{condition} and error is not null")
    ]


def _among(seqs: Iterable[int]) -> str:
    return f"seq in ({', '.join(map(str, seqs))})"


def _assignment(database: PlainSql, name: str, changes: Mapping[int, Mapping[str, Value]]) -> str:
    cases = (
        f"when {seq} then {database.literal(columns[name])}"
        for seq, columns in changes.items()
        if name in columns
    )
    return f"{name} = case seq {' '.join(cases)} else {name} end"


def _columns(error: str) -> dict[str, Value]:
    """Return the columns that change; a second call gives none of them another value."""
    columns: dict[str, Value] = {}
    if error.startswith(_REPLAYED):
        error = error[len(_REPLAYED) + 1 :]
        columns = {"replayed": True, "error": error or None}
    if error.startswith(_RUNNING_IN):
        # The worker writes only while the row has its text, so another text fences it off.
        worker = error.removeprefix(_RUNNING_IN)
        text = f"it is running in {worker}"
        return columns | {"wait_reason": "running", "wait_detail": worker, "error": text}
    if hook := _HOOK.search(error):
        error, columns["wait_detail"] = error[: hook.start()], hook[1]
    reasons = (reason for start, reason in _BY_BEGINNING.items() if error.startswith(start))
    if reason := next(reasons, _BY_TEXT.get(error)):
        columns["wait_reason"] = reason
    if reason == "version" and (wait := _VERSION_WAIT.search(error)):
        with suppress(ValueError):  # the end of a key
            since, until = (
                to_micros(datetime.fromisoformat(at)) for at in (wait[1], wait[3] or wait[1])
            )
            used = round(float(wait[2] or 0) * 1_000_000)
            columns["wait_detail"] = json.dumps([since, used, until])
    return columns
