"""What `erase` asks of stores and the embedded broker: remove what they hold about one key."""

import json
import re
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal, NamedTuple
from urllib.parse import quote, quote_plus

from postroom.message import State
from postroom.store import AuditRecord

ERASED = "[erased]"
Trace = Literal["failures", "records", "mentions"]
"""The fields of `ErasedCounts` that count no messages."""
_KEYLESS_ACTIONS = frozenset({"prune", "observe", "skip", "erase", "gap", "clear-gap"})
_KEPT_FIELDS = frozenset({"route", "consumer", "broker", "states", "key"})
"""Postroom parses these records and fields, and a key can equal a word of them by chance."""


class KeyRow(NamedTuple):
    """An outbox row or a stored message, without its content."""

    route: str
    id: str
    state: State
    unconfirmed: bool = False
    """Whether the connector of its external route may not have published it."""

    @property
    def unsent(self) -> bool:
        """Whether it is still to be published or handled, as a dead letter is."""
        return self.unconfirmed or self.state is not State.SENT


class BrokerCopy(NamedTuple):
    """A message or dead letter in a broker, without its content."""

    position: int
    dead_in: str | None
    """The group of a dead letter."""
    id: str
    outbox: str | None
    """The name of the outbox that sent it."""
    queued: bool
    """Whether a group is still to handle it, also as a dead letter."""


@dataclass(frozen=True, repr=False)
class Subject:
    """The key to erase, and how to recognize it in a text."""

    key: str
    mentions: bool
    """Whether to change records that contain the key, but are not known to belong to it."""
    ids: frozenset[str] = frozenset()
    """The ids of its messages."""
    failure_ids: frozenset[str] = frozenset()
    """The ids under which their failures and notes are recorded."""

    @cached_property
    def _word(self) -> re.Pattern[str]:
        key = self.key
        quoted = (json.dumps(key), json.dumps(key, ensure_ascii=False), repr(key), ascii(key))
        forms = {key, quote(key), quote(key, safe=""), quote_plus(key), repr(key.encode())[2:-1]}
        forms.update(text[1:-1] for text in quoted)
        choice = "|".join(map(re.escape, sorted(forms, key=len, reverse=True)))
        # "ann@a.org" is no word of "jo.ann@a.org", but it may follow an escaped line break.
        return re.compile(rf"(?:(?<!\w)(?<!\w[-.@+])|(?<=\\[nrt]))(?:{choice})(?![-.@+]?\w)")

    def redact(self, text: str) -> str:
        """Replace the key where it is a whole word, also if escaped for JSON, Python or a URL."""
        return ERASED.join(self._word.sub(ERASED, part) for part in text.split(ERASED))

    def is_in_id(self, message_id: str) -> bool:
        """Return whether the id is built from the key, as in `welcome-42`."""
        pattern = rf"(?<![^\W_]){re.escape(self.key)}(?![^\W_])"
        return message_id != ERASED and re.search(pattern, message_id) is not None

    def ids_in(self, record: AuditRecord) -> list[str]:
        """Return the ids of a change that selected its messages by the key."""
        fields = _fields(record)
        ids = fields.get("ids") if fields.get("key") == self.key else None
        return list(map(str, ids)) if isinstance(ids, list) else []

    def audit_change(self, record: AuditRecord) -> tuple[Trace, str] | None:
        """Return the kind of trace in the record and its new detail; None if it has none."""
        if record.action in _KEYLESS_ACTIONS:
            return None
        own, full = self._detail(record, mentions=False), self._detail(record, mentions=True)
        if own != record.detail:
            return "records", full if self.mentions else own
        return None if full == record.detail else ("mentions", full)

    def _detail(self, record: AuditRecord, *, mentions: bool) -> str:
        if not (fields := _fields(record)):
            return self.redact(record.detail) if mentions else record.detail
        # Only this record keeps a repair from delivering a discarded dead letter of another key.
        any_id = mentions and not (record.action == "discard" and "broker" in fields)
        any_id = any_id and fields.get("key", self.key) in (self.key, ERASED)
        changed = dict(fields)
        for name, value in fields.items():
            if name == "key" and value == self.key:
                changed[name] = ERASED
            elif name == "ids" and isinstance(value, list):
                changed[name] = [
                    ERASED
                    if (any_id or str(item) in self.ids) and self.is_in_id(str(item))
                    else item
                    for item in value
                ]
            elif mentions and name not in _KEPT_FIELDS and self.redact(str(value)) != str(value):
                changed[name] = self.redact(str(value))
        return record.detail if changed == fields else json.dumps(changed, ensure_ascii=False)


def _fields(record: AuditRecord) -> dict[str, Any]:
    try:
        fields = json.loads(record.detail)
    except ValueError:
        return {}
    return fields if isinstance(fields, dict) else {}
