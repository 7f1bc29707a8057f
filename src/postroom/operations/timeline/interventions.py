"""Tell from the audit log, which records filters, what operators did to one message."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from postroom.desk.running_rows import is_handed_over
from postroom.message import State
from postroom.operations.timeline.evidence import Evidence
from postroom.store import AuditRecord, consumer_of, inbox_route

_ACTIONS = ("replay", "reprocess", "retry", "release", "discard", "repair")
_FREES = {"dead": ("replay", "discard"), "retry": ("retry", "discard")}
"""The actions that apply to a message after a failure with this outcome."""
_DISCARD_TIME = timedelta(seconds=5)
"""The longest time from a discard's inbox row to its audit record."""
_INBOX_PRECISION = timedelta(seconds=1)
"""On PostgreSQL, the microseconds of an inbox row are random."""


@dataclass(frozen=True, slots=True)
class Intervention:
    """An operator's change that covered the message."""

    record: AuditRecord
    route: str | None
    certain: bool
    """Whether it named the id and changed all that it named; else it may have had a limit."""


def interventions(evidence: Evidence) -> list[Intervention]:
    """Return the changes that named the message, or that explain why a failure did not last."""
    covering = list(_covering(evidence))
    found = [one for one in covering if one.certain]
    for route in dict.fromkeys(one.route for one in evidence.failures):
        failures = evidence.failures_on(route)
        ends = [*(one.at for one in failures[1:]), _left_failure_by(evidence, route)]
        for failure, end in zip(failures, ends, strict=True):
            between = [
                one
                for one in covering
                if one.route in {None, route}
                and one.record.action in _FREES.get(failure.outcome, ())
                and end is not None
                and failure.at <= one.record.at <= end
            ]
            if between and not any(one.certain for one in between):
                found.append(Intervention(between[-1].record, route, certain=False))
    return found


def discard_at_mark(evidence: Evidence, consumer: str) -> Intervention | None:
    """Return the discard that may have written the consumer's inbox row, instead of a handler."""
    marked, route = evidence.handled[consumer], inbox_route(consumer)
    latest = marked.replace(microsecond=0) + _INBOX_PRECISION
    covering = [one for one in _covering(evidence) if one.route in {None, route}]
    for one in covering:
        if one.record.action == "discard" and marked <= one.record.at <= marked + _DISCARD_TIME:
            dead = [each.at for each in evidence.failures_on(route)[-1:] if each.outcome == "dead"]
            stayed_dead = bool(dead) and not any(
                each.record.action == "replay" and dead[0] <= each.record.at <= latest
                for each in covering
            )
            return Intervention(one.record, route, certain=one.certain or stayed_dead)
    return None


def _left_failure_by(evidence: Evidence, route: str) -> datetime | None:
    """Return a time by which the message was past its last failure; None if it still is not."""
    consumer = consumer_of(route)
    row = next((one for _, one in evidence.rows if one.route == route), None)
    if row is not None and row.state in {State.DEAD, State.WAITING} and not is_handed_over(row):
        return None
    if consumer is not None and consumer in evidence.handled:
        return evidence.handled[consumer] + _INBOX_PRECISION
    if not evidence.audit or (consumer is not None and evidence.letter(consumer) is not None):
        return None
    return (row and row.settled_at) or evidence.audit[-1].at


def _covering(evidence: Evidence) -> Iterator[Intervention]:
    """Yield the changes whose filter does not rule the message out."""
    message = evidence.message
    for record in evidence.audit:
        given = _filter_of(record)
        if given is None or evidence.id not in (given.get("ids") or [evidence.id]):
            continue
        fields = ("key", "type", "topic") if message is not None else ()
        if any(name in given and given[name] != getattr(message, name) for name in fields):
            continue
        route = inbox_route(given["consumer"]) if "consumer" in given else given.get("route")
        yield Intervention(record, route, certain=0 < len(given.get("ids") or ()) <= record.count)


def _filter_of(record: AuditRecord) -> Mapping[str, Any] | None:
    try:
        given = json.loads(record.detail) if record.action in _ACTIONS else None
    except ValueError:  # a third-party store may describe it in another way
        return None
    return given if isinstance(given, dict) else None
