"""Rows that are stored in a table with another purpose, and error texts that stand for a state.

Processes of other releases read them, so they cannot change. New state gets its own table or
column. docs/reference/tables.md lists them for operators.
"""

import json
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import sha256
from secrets import token_hex
from typing import Any, NamedTuple, Self

from postroom._internal.clock import nearest_moment
from postroom.message import Entry
from postroom.store import IDENTIFIED_AGAIN, Failure, inbox_route
from postroom.store.lane import Pause

RELAYS = ""
"""Takes the place of a consumer's name in the server record that all relays share."""
SQL_FRAGMENTS = {
    # MySQL's lease renewals take turns by locking a row of the relay table.
    "lease-lock-name": "''",
    "is-relay": "name <> {lease-lock-name}",
    # No UTF-8 text starts with 0xFF, so no message has such an id.
    "temporary-id": "concat(0xFF, connection_id())",
}
"""What `{name}` stands for in a store's queries."""

# The `error` of a stored message.
AWAITS_PEER = "it waits for another worker's attempt at it"
AWAITS_KEY = "it waits for a running message of its key"
AWAITS_HANDLER = "its handler is still running"
"""Only read: stored rows may still have it."""
WAS_INTERRUPTED = "its handler was interrupted"
LEASE_LOST = "the process lost its lease during the call"
HAS_EXPIRED = "expired while it waited"
LOCK_ADVICE = "look for a slow handler, a frozen process or a transaction that stays open"
LOCKED = f"another transaction has locked its inbox row: {LOCK_ADVICE}"
# The beginning of such an error.
CANCELLED_BY = "cancelled by "
NO_HANDLER = "no handler takes "
NO_CLASS = "no class reads revision "
RUNNING_IN = "its handler is still running in "
AWAITS_VERSION = "waits for version "

_NO_CONSUMER = ""
_PAUSE_PREFIX = "postroom:pause:"
_MAX_ACTOR = 200
"""With the longest reason and route, this fits SQL Server's 900 bytes of an owner."""
_STALL_DATE = datetime(2000, 1, 1, tzinfo=UTC)
"""Keeps stall reports out of the counts of recent failures."""
_SENT_CUTOFF = re.compile(r"sent before ([^ ,]+)")
_INBOX_CUTOFF = re.compile(r"(?:^|, )inbox(?: of (.+?))? before (\d{4}-[^ ,]+)")


def worker_named_by(error: str) -> str | None:
    """Return the worker that has handed over a row with this error."""
    return error.removeprefix(RUNNING_IN) if error.startswith(RUNNING_IN) else None


def waits_without_failure(row: Entry) -> bool:
    """Return whether the row's error only says that a handler runs, or is about to."""
    states = (AWAITS_PEER, AWAITS_KEY, AWAITS_HANDLER, WAS_INTERRUPTED, IDENTIFIED_AGAIN)
    return row.error in states or worker_named_by(row.error or "") is not None


def met_other_attempt(row: Entry) -> bool:
    """Return whether the row was postponed, because another process may be handling it."""
    return row.error in (LOCKED, AWAITS_PEER)


def lacks_handler(error: str) -> bool:
    """Return whether a worker without the handler has left the message to the others."""
    return error.startswith(NO_HANDLER)


def waits_for_version(error: str) -> bool:
    """Return whether the message waits for another version of its key."""
    return error.startswith(AWAITS_VERSION)


def pause_route(route: str) -> str:
    """Return the route whose lane 0 has this route's pause; no relay serves it."""
    # Hashed, because the name may already fill the column.
    return _PAUSE_PREFIX + sha256(route.encode()).hexdigest()


def pause_owner(route: str, actor: str, reason: str) -> str:
    """Return the `owner` of a pause's lane row; a resume sets it to null."""
    actor = actor.encode()[:_MAX_ACTOR].decode(errors="ignore")
    return f"{actor}\n{reason}\n{route}"


def pause_of(lane_route: str, epoch: int, owner: str | None) -> Pause | None:
    """Return the pause in a lane row, whose epoch is then a time."""
    if not owner or not lane_route.startswith(_PAUSE_PREFIX):
        return None
    actor, _, rest = owner.partition("\n")
    reason, _, route = rest.partition("\n")
    return Pause(route=route, since=nearest_moment(epoch), actor=actor, reason=reason)


class VersionKey(NamedTuple):
    """Identifies a row of the version table. Reserved rows are gapless, so prunes keep them."""

    consumer: str
    key: str


def retention_key(consumer: str) -> VersionKey:
    """Return the row whose version is the consumer's inbox retention, in microseconds."""
    return VersionKey(_NO_CONSUMER, consumer)


def bucket_key(consumer: str) -> VersionKey:
    """Return the row whose version is the time of the consumer's last reserved token."""
    return VersionKey(_NO_CONSUMER, f"\0rate:{consumer}")


def is_consumer(name: str) -> bool:
    """Return whether a version row with this `consumer` is not a reserved one."""
    return name != _NO_CONSUMER


def all_workers(consumer: str) -> str:
    """Return the name by which `request_cancel` reaches a consumer's present and future workers."""
    return f"postroom:consumer:{digest_of([consumer])}"  # a long name would not fit the column


def digest_of(names: Collection[str]) -> str:
    """Return a short hash; with it, a heartbeat confirms the cancellations that it has read."""
    return sha256(" ".join(sorted(names)).encode()).hexdigest()[:16]


def probe_id() -> str:
    """Return a new id that no message has, so that no probe waits for the row lock of another."""
    return f"postroom-probe-{token_hex(10)}"


def webhook_ids(id_digest: str, body_digest: str, scope: str) -> tuple[str, str]:
    """Return the inbox ids which record that a webhook's id is taken, and by which body."""
    return f"postroom:webhook-id:{id_digest}{scope}", f"postroom:webhook-body:{body_digest}{scope}"


def notes_id(message_id: str) -> str:
    """Return the id of a message's notes, which keeps them apart from its failures."""
    return f"postroom:note:{message_id}"


def stalls_id(consumer: str) -> str:
    """Return the id of a consumer's stall reports in the failure table."""
    return f"postroom:stall:{consumer}"


class StallReport(NamedTuple):
    """What holds up one process of a consumer; stored as a JSON array in this order."""

    process: str
    timestamp: float
    pause_reason: str
    handler_seconds: float

    def as_failure(self, consumer: str) -> Failure:
        """Return its row."""
        return Failure(
            message_id=stalls_id(consumer),
            route=inbox_route(consumer),
            at=_STALL_DATE,
            outcome="retry",
            error=json.dumps(self),
        )

    @classmethod
    def of(cls, row: Failure) -> Self:
        """Read a row; raises ValueError or TypeError if it is damaged."""
        process, timestamp, reason, seconds = json.loads(row.error)
        return cls(process, timestamp, str(reason), float(seconds))


@dataclass(frozen=True, slots=True, kw_only=True)
class PruneRecord:
    """The cutoffs in the audit record of a prune, which the guards against duplicates need."""

    sent_before: datetime | None = None
    inbox_before: Mapping[str, datetime] = field(default_factory=dict)
    """By consumer; the empty name stands for all consumers."""
    archived: bool = False

    @property
    def detail(self) -> str:
        """The record's `detail`: a sentence for people, then JSON."""
        sent = self.sent_before.isoformat() if self.sent_before else None
        inboxes = {name: cutoff.isoformat() for name, cutoff in sorted(self.inbox_before.items())}
        parts = [f"sent before {sent}"] if sent else []
        for name, cutoff in inboxes.items():
            parts.append(f"inbox of {name} before {cutoff}" if name else f"inbox before {cutoff}")
        if self.archived:
            parts.append("archived")
        fields = {"sent_before": sent, "inbox_before": inboxes, "archived": self.archived}
        # Without spaces, the JSON is the last word.
        encoded = json.dumps(fields, separators=(",", ":")).replace(" ", r"\u0020")
        return f"{', '.join(parts)} {encoded}"

    @classmethod
    def of(cls, detail: str) -> Self:
        """Read a `detail`; one that another program wrote in its own format has no cutoffs."""
        encoded = detail.removeprefix(prune_sentence(detail))
        try:
            fields = json.loads(encoded) if encoded else _parse_sentence(detail)
            sent = fields["sent_before"]
            inboxes = dict(fields["inbox_before"])
            return cls(
                sent_before=datetime.fromisoformat(sent) if sent else None,
                inbox_before={name: datetime.fromisoformat(at) for name, at in inboxes.items()},
                archived=bool(fields["archived"]),
            )
        except ValueError, TypeError, KeyError:
            return cls()


def prune_sentence(detail: str) -> str:
    """Return a prune's `detail` without its JSON."""
    sentence, _, last_word = detail.rpartition(" ")
    return sentence if sentence and last_word.startswith('{"sent_before":') else detail


def _parse_sentence(detail: str) -> dict[str, Any]:
    """Read a record that has only the sentence, without JSON."""
    sent = _SENT_CUTOFF.match(detail)
    return {
        "sent_before": sent[1] if sent else None,
        "inbox_before": dict(_INBOX_CUTOFF.findall(detail)),
        "archived": ", archived" in detail,
    }
