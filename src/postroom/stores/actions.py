"""Define the operator actions and their audit records, for all stores."""

import json
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta

from postroom._internal.clock import span_micros
from postroom.message import State
from postroom.store import IDLE_INTERVALS, POSITIONS_KEPT, GapRecord, Query, consumer_of


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """An operator's action, and the rows it may change."""

    name: str
    states: tuple[State, ...]
    blocking: bool = False
    """Only rows that block their key."""
    label: str = ""
    """The name shown to users and in the audit log, if it differs from `name`."""

    @property
    def audited(self) -> str:
        """The action's name in the audit log."""
        return self.label or self.name


_LOWEST_VERSION = -(2**63)
ERASE = Action(name="discard", states=tuple(State), label="erase")
RELEASE = Action(name="release", states=(State.DEAD,), blocking=True)


def discard_of(query: Query) -> Action:
    """Return the discard action; it covers ready rows only if they are stored messages.

    The query must name both the ready state and the inbox route. A ready outbox row is about to be
    sent, but a stored message's consumer may no longer exist.
    """
    at_rest = (State.DEAD, State.WAITING, State.HELD, State.SCHEDULED)
    stored = State.READY in query.states and consumer_of(query.route or "") is not None
    return Action(name="discard", states=(*at_rest, *((State.READY,) if stored else ())))


def replay_of(query: Query) -> Action:
    """Return the replay action; it covers sent and waiting rows only if the query names them."""
    named = [state for state in (State.SENT, State.WAITING) if state in query.states]
    label = "retry" if set(query.states) == {State.WAITING} else ""
    if State.SENT in named and consumer_of(query.route or "") is not None:
        label = "reprocess"
    return Action(name="replay", states=(State.DEAD, *named), label=label)


def set_back(last: int, replayed: Collection[int], *, gapless: bool) -> int | None:
    """Return the version to reset a key to, so that the replayed messages take effect again.

    Returns None, which leaves them stale, unless the replay includes the last handled version:
    otherwise an older state would overwrite a newer one. With `gapless`, it goes back only as far
    as the replayed versions are consecutive.
    """
    if last not in replayed:
        return None
    if not gapless:
        return max(min(replayed) - 1, _LOWEST_VERSION)
    while last in replayed and last > _LOWEST_VERSION:
        last -= 1
    return last


def pause_detail(route: str, reason: str) -> str:
    """Return the audit log's detail of a pause or a resume."""
    return json.dumps({"route": route} | ({"reason": reason} if reason else {}), ensure_ascii=False)


def audit_detail(query: Query, *, positions_kept: bool = False) -> str:
    """Return the query's given fields as JSON, for the audit log."""
    fields: dict[str, object] = {
        "states": [str(state) for state in query.states],
        "ids": list(query.ids),
        "route": query.route,
        "key": query.key,
        "type": query.type,
        "topic": query.topic,
        "created_from": _text(query.created_from),
        "created_before": _text(query.created_before),
        "settled_from": _text(query.settled_from),
        "settled_before": _text(query.settled_before),
        "due_before": _text(query.due_before),
        "after_seq": query.after_seq or None,
        POSITIONS_KEPT: positions_kept or None,
    }
    given = {name: value for name, value in fields.items() if value not in (None, [])}
    return json.dumps(given, ensure_ascii=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cutoffs:
    """The cutoffs of a prune, and the actor who requested it."""

    sent_before: datetime | None
    inbox_before: datetime | Mapping[str, datetime] | None
    actor: str
    horizon: int | None = None
    """Unverified rows of external routes are pruned only if written before this transaction."""

    @property
    def detail(self) -> str:
        """The sentence for the audit log."""
        parts = [f"sent before {self.sent_before.isoformat()}"] if self.sent_before else []
        for name, cutoff in self.inboxes([""]):
            parts.append(f"inbox{f' of {name}' if name else ''} before {cutoff.isoformat()}")
        return ", ".join(parts)

    def of_consumer(self, consumer: str) -> datetime | None:
        """Return the cutoff for a consumer's inbox rows, start counts and key versions."""
        if isinstance(self.inbox_before, Mapping):
            return self.inbox_before.get(consumer)
        return self.inbox_before

    def inboxes(self, consumers: Iterable[str]) -> list[tuple[str, datetime]]:
        """Return each consumer to prune with its cutoff; `consumers` are those with inbox rows."""
        if isinstance(self.inbox_before, Mapping):
            return sorted(self.inbox_before.items())
        return [] if self.inbox_before is None else [(one, self.inbox_before) for one in consumers]


def idle_interval(window: timedelta) -> int:
    """Return the length of one interval in microseconds."""
    return max(span_micros(window) // IDLE_INTERVALS, 1)


def _text(moment: datetime | None) -> str | None:
    return None if moment is None else moment.isoformat()


def gap_audit(gap: GapRecord) -> tuple[str, str, int]:
    """Return the action, detail and count of a gap's audit record."""
    fields = gap._asdict()
    action = "clear-gap" if fields.pop("is_cleared") else "gap"
    return action, json.dumps(fields), gap.end - gap.start
