"""Find and remove the rows and texts of one key. Searches take no locks."""

import re
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from postroom.store import Query, consumer_of
from postroom.store.erasing import ERASED, KeyRow, Subject, Trace
from postroom.store.external import is_external
from postroom.stores.actions import ERASE, audit_detail
from postroom.stores.rows import digest, record_of, text_of
from postroom.stores.sql import admin, search
from postroom.stores.sql.dialect import Dialect, Transaction

BATCH = 200
_ID_QUERIES = {"inbox-ids": "erase-inbox-id", "start-ids": "erase-start-id"}


class Edit(NamedTuple):
    """A statement that erases one trace."""

    trace: Trace
    query: str
    values: Mapping[str, object]


async def key_rows(tx: Transaction, key: str, horizon: int | None) -> list[KeyRow]:
    """Return the key's rows, newest first; `horizon` is that of `Cutoffs`."""
    rows: list[KeyRow] = []
    query, before = Query(key=key), None
    while page := await search.search(tx, query, before_seq=before, header_text="", limit=BATCH):
        unconfirmed = {row.seq for row in page if is_external(row)}
        if unconfirmed and horizon is not None:
            confirmed = await tx.rows("prunable-among", seqs=list(unconfirmed), horizon=horizon)
            unconfirmed -= {seq for (seq,) in confirmed}
        rows += [
            KeyRow(row.route, row.message.id, row.state, row.seq in unconfirmed) for row in page
        ]
        before = page[-1].seq
    return rows


async def erase_rows(
    tx: Transaction, dialect: Dialect, subject: Subject, query: Query, actor: str
) -> int:
    """Discard the rows; the inbox rows that this writes do not show the key."""
    detail = audit_detail(Query(route=query.route))
    count = await admin.apply(
        tx, dialect, ERASE, query, limit=len(query.ids), actor=actor, detail=detail
    )
    if consumer := consumer_of(query.route or ""):
        for message_id in filter(subject.is_in_id, query.ids):
            await tx.change("erase-inbox-id", **_erased_id(consumer, digest(message_id)))
    return count


async def find_edits(tx: Transaction, subject: Subject, *, only_by_id: bool) -> list[Edit]:
    """Return the statements that erase all traces outside the key's own rows."""
    edits = await _failures(tx, subject, search_texts=not only_by_id)
    edits += await _readable_ids(tx, subject, search_texts=subject.mentions and not only_by_id)
    if only_by_id:
        return edits
    version = {"key_hash": digest(subject.key), "key": ERASED}
    for (consumer,) in await tx.rows("readable-versions", **version):
        edits.append(Edit("records", "erase-version-key", {"consumer": consumer, **version}))
    async for seq, key, error in _paged(tx, "errors-like", pattern=_pattern(subject.key)):
        if key != subject.key and (redacted := subject.redact(error)) != error:
            values = {"seq": seq, "error": redacted, "old_error": error}
            edits.append(Edit("mentions", "erase-error", values))
    async for number, *columns in _paged(tx, "records-after"):
        if change := subject.audit_change(record_of(columns)):
            trace, detail = change
            edits.append(Edit(trace, "erase-detail", {"number": number, "detail": detail}))
    return edits


async def apply_edits(tx: Transaction, edits: Sequence[Edit], actor: str) -> None:
    """Run the statements, and audit their number."""
    for edit in edits:
        await tx.change(edit.query, **edit.values)
    await admin.record(tx, ERASE.audited, actor, "failures and other records", len(edits))


async def _failures(tx: Transaction, subject: Subject, *, search_texts: bool) -> list[Edit]:
    rows = await _of_messages(tx, "failure-numbers", subject.failure_ids)
    traces: dict[int, Trace] = {number: "failures" for (number,) in rows}
    if search_texts:
        async for number, error in _paged(tx, "failures-like", pattern=_pattern(subject.key)):
            if subject.redact(error) != error:
                traces.setdefault(number, "mentions")
    return [Edit(trace, "erase-failure", {"number": number}) for number, trace in traces.items()]


async def _readable_ids(tx: Transaction, subject: Subject, *, search_texts: bool) -> list[Edit]:
    edits = []
    for select, update in _ID_QUERIES.items():
        if search_texts:
            pattern = re.sub(r"[%\\\[]", "_", subject.key)
            sql = f"{tx.sql[select]} where {tx.sql['id-like']}"
            rows = await tx.fetch(sql, {"pattern": f"%{pattern}%"})
        else:
            rows = await _of_messages(tx, select, filter(subject.is_in_id, subject.ids))
        for consumer, message_key, message_id in rows:
            if subject.is_in_id(text_of(message_id)):
                trace: Trace = "records" if message_id in subject.ids else "mentions"
                edits.append(Edit(trace, update, _erased_id(consumer, message_key)))
    return edits


def _erased_id(consumer: str, message_key: bytes) -> dict[str, object]:
    return {"consumer": consumer, "message_key": message_key, "message_id": ERASED}


def _pattern(key: str) -> str:
    """Return a LIKE pattern of the key's first parts that no escaping changes."""
    return "%".join(["", *re.findall(r"[A-Za-z0-9]+", key)[:4], ""])


async def _of_messages(tx: Transaction, query: str, message_ids: Iterable[str]) -> list[Any]:
    # One parameter each, because the dialects have no common form for a list of bytes.
    keys = sorted(map(digest, message_ids))
    rows: list[Any] = []
    for start in range(0, len(keys), BATCH):
        values = {f"key_{index}": key for index, key in enumerate(keys[start : start + BATCH])}
        names = ", ".join(f":{name}" for name in values)
        rows += await tx.fetch(f"{tx.sql[query]} where message_key in ({names})", values)
    return rows


async def _paged(tx: Transaction, query: str, **values: object) -> AsyncIterator[Any]:
    number = 0
    while page := await tx.rows(query, number=number, limit=BATCH, **values):
        for row in page:
            yield row
        number = page[-1][0]
