"""The cutoffs of a prune were in its audit record: a sentence, perhaps followed by JSON."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime

from postroom._internal.clock import to_micros
from postroom.stores.upgrade.plain_sql import PlainSql, Value

_SENT = re.compile(r"sent before ([^ ,]+)")
_INBOX = re.compile(r"(?:^|, )inbox(?: of (.+?))? before (\d{4}-[^ ,]+)")
_DAY = 86_400_000_000


async def convert(database: PlainSql) -> None:
    """Fill the table of prunes with the latest cutoffs."""
    latest: dict[tuple[str, str], int] = {}
    for at, _, _, detail, _ in await database.audit("prune"):
        with suppress(ValueError, TypeError, KeyError):  # another program's record
            for subject, consumer, text in _cutoffs(detail):
                cutoff = min(to_micros(datetime.fromisoformat(text)), at + _DAY)
                latest[subject, consumer] = max(cutoff, latest.get((subject, consumer), cutoff))
    rows: list[dict[str, Value]] = [
        {"subject": subject, "consumer": consumer, "cutoff": cutoff}
        for (subject, consumer), cutoff in latest.items()
    ]
    await database.fill("prune", rows)


async def delete_old_rows(database: PlainSql) -> None:
    """Keep the audit records, which people read."""


def _cutoffs(detail: str) -> Iterator[tuple[str, str, str]]:
    if (last_word := detail.rpartition(" ")[2]).startswith('{"sent_before":'):
        fields = json.loads(last_word)
        sent, inboxes, archived = fields["sent_before"], fields["inbox_before"], fields["archived"]
    else:
        found = _SENT.match(detail)
        sent, inboxes = found and found[1], dict(_INBOX.findall(detail))
        archived = ", archived" in detail
    if sent:
        yield "sent", "", sent
        if archived:
            yield "archived", "", sent
    for consumer, cutoff in inboxes.items():
        yield "inbox", consumer, cutoff
