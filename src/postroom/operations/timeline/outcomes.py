"""Tell what became of one message at each consumer that it concerns."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from postroom import ids
from postroom.broker import ALL_TOPICS, QueueStatus
from postroom.consumer import Consumer
from postroom.consumer.derived import subscribes_to
from postroom.message import Message, State, made_at
from postroom.operations.groups import queue_size, receives
from postroom.operations.history import prune_cutoffs
from postroom.operations.notices import broker_title, counted, first_line
from postroom.operations.selection import live_relays
from postroom.operations.sources import Database
from postroom.operations.timeline.evidence import Evidence
from postroom.operations.timeline.interventions import discard_at_mark, interventions
from postroom.operations.timeline.waits import (
    Repair,
    Wait,
    is_extended,
    not_running,
    operator_pause,
    paused_consumer,
)
from postroom.store import consumer_of, inbox_route

_SUCCESS_NOTE = re.compile(r"(?P<handler>.+) succeeded after (?P<seconds>\d+\.\d) s in .+")
"""What a worker notes about a long attempt."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerOutcome:
    """What became of a message at one consumer."""

    consumer: str
    state: str
    """`handled`, `discarded`, `running`, `waiting`, `dead`, `no_record`, or `unknown` if its inbox
    cannot tell; later releases may add others."""
    text: str
    at: datetime | None = None
    """When it was handled, discarded or became dead."""
    handler: str | None = None
    """The task or function that has handled it, if that is still known."""
    seconds: float | None = None
    """How long that ran, if that is still known."""
    detail: str = ""
    """Those two as a sentence; empty if they are not known."""
    is_lost: bool = False
    """Whether `no_record` is a proven loss, which `reconcile --repair` delivers again."""


async def outcomes_of(evidence: Evidence) -> list[ConsumerOutcome]:
    """Return the outcome at each consumer that has a record of the message or subscribes to it."""
    routes = [*(one.route for _, one in evidence.rows), *(one.route for one in evidence.failures)]
    names = {
        *evidence.handled,
        *evidence.succeeded,
        *(attempt.consumer for attempt in evidence.running),
        *filter(None, map(consumer_of, routes)),
        *(one.group for _, one in evidence.letters),
        *_subscribers(evidence),
    }
    recorded = {name: _recorded(evidence, name) for name in sorted(names)}
    if evidence.audit and None in recorded.values():
        evidence.cutoffs = await prune_cutoffs(evidence.sources)
    return [
        outcome or await _lost(evidence, name) or _unrecorded(evidence, name)
        for name, outcome in recorded.items()
    ]


def broker_waits(evidence: Evidence, outcomes: Sequence[ConsumerOutcome]) -> Iterator[Wait]:
    """Yield why the message waits in a broker."""
    for broker, letter in evidence.letters:
        if letter.group not in evidence.handled:
            replay = Repair(
                action="replay_dead",
                text="fix the cause, then replay it",
                message_id=evidence.id,
                consumer=letter.group,
                broker=broker,
            )
            text = f"it is dead in the {broker_title(broker)}: {first_line(letter.reason)}"
            yield Wait(code="dead", route=inbox_route(letter.group), text=text, repairs=(replay,))
    for one in outcomes:
        if one.state in {"no_record", "waiting"} and evidence.stored(one.consumer) is None:
            yield from _consumer_waits(evidence, one.consumer)


def _subscribers(evidence: Evidence) -> set[str]:
    """Return the consumers that are known to subscribe to the topic, once the message is sent."""
    message, row = evidence.message, evidence.outbox_row
    if message is None or (row is not None and row.state is not State.SENT):
        return set()
    postroom = evidence.sources.postroom
    route = postroom.routes.of(message) if row is None else postroom.routes.named(row.route)
    if route is not None and not route.uses_broker:
        return set()  # no broker is involved
    topic = evidence.topic
    brokers = postroom.brokers.keys() if route is None else {route.broker}
    named = evidence.sources.consumers
    if route is not None and route.destination:
        published = replace(message, topic=topic or "")
        return {
            consumer.name for consumer in named if receives(postroom, consumer, route, published)
        }
    queues = (one for broker in brokers for one in evidence.queues.get(broker, ()))
    return {
        *(one.name for one in named if one.broker in brokers and subscribes_to(one, topic or "")),
        *(one.group for one in queues if one.topic == topic),
    }


def _recorded(evidence: Evidence, name: str) -> ConsumerOutcome | None:
    row, letter = evidence.stored(name), evidence.letter(name)
    at = None
    is_listed = any(attempt.consumer == name for attempt in evidence.running)
    if is_listed or (row is not None and is_extended(evidence, row)):
        state, text = "running", "running"
    elif (at := evidence.handled.get(name)) is not None:
        discard = discard_at_mark(evidence, name)
        if discard is not None and discard.certain:
            state, text = "discarded", f"discarded by {discard.record.actor}"
        else:
            state, text = "handled", "handled" + (", or discarded" if discard else "")
    elif row is not None and row.state is State.SENT:
        state, text, at = "handled", "handled", row.settled_at
    elif row is not None and row.state is State.DEAD:
        state, text, at = "dead", "dead in its inbox", row.settled_at
    elif row is not None:
        state, text = "waiting", f"stored in its inbox ({row.state})"
    elif letter is not None:
        state, text, at = "dead", "dead in the broker", letter.died_at
    elif name in evidence.succeeded:
        state, text, at = "handled", "handled", evidence.succeeded[name].finished_at
    else:
        return None
    outcome = ConsumerOutcome(consumer=name, state=state, text=text, at=at)
    return _with_attempt(evidence, outcome) if state == "handled" else outcome


def _with_attempt(evidence: Evidence, outcome: ConsumerOutcome) -> ConsumerOutcome:
    """Add which handler succeeded, and how long it ran."""
    name = outcome.consumer
    notes = (note.error for note in reversed(evidence.notes) if note.route == inbox_route(name))
    if (attempt := evidence.succeeded.get(name)) is not None:
        handler, seconds = attempt.handler, attempt.seconds
    elif note := next(filter(None, map(_SUCCESS_NOTE.fullmatch, notes)), None):
        handler, seconds = note["handler"], float(note["seconds"])
    else:
        return outcome
    duration = f"{seconds:.1f} s" if seconds >= 1 else f"{1000 * seconds:.1f} ms"
    return replace(
        outcome, handler=handler, seconds=seconds, detail=f"{handler} ran for {duration}"
    )


async def _lost(evidence: Evidence, name: str) -> ConsumerOutcome | None:
    """Return the loss that a running process has recorded."""
    if (row := evidence.outbox_row) is None or evidence.home(name) not in evidence.inboxes:
        return None
    found = await evidence.sources.optional(
        "the lost messages", lambda store: store.lost_rows(name, after_seq=row.seq - 1, limit=1)
    )
    if all(lost.id != evidence.id for _, lost in found):
        return None
    text = "lost: it never arrived, and the broker no longer has it"
    return ConsumerOutcome(consumer=name, state="no_record", text=text, is_lost=True)


def _unrecorded(evidence: Evidence, name: str) -> ConsumerOutcome:
    route = inbox_route(name)
    last = next(reversed(evidence.failures_on(route)), None)
    if why := _why_unknown(evidence, name):
        return ConsumerOutcome(consumer=name, state="unknown", text=f"unknown: {why}")
    for one in interventions(evidence):
        record = one.record
        if (one.route, record.action) == (route, "discard") and not (last and last.at > record.at):
            text = f"{'' if one.certain else 'probably '}discarded by {record.actor}"
            return ConsumerOutcome(consumer=name, state="discarded", text=text, at=record.at)
    if last is not None and last.outcome == "retry" and _backlog(evidence, name) != 0:
        text = "it failed, and the broker delivers it again"
        return ConsumerOutcome(consumer=name, state="waiting", text=text)
    unread = name in evidence.unread
    if last is not None and last.outcome == "dead" and (unread or not _queues(evidence, name)):
        text = "dead in a broker that was not searched, unless it was replayed"
        return ConsumerOutcome(consumer=name, state="dead", text=text, at=last.at)
    text = "no record yet"
    if (backlog := _backlog(evidence, name)) is not None:
        text += f"; its queue has {counted(backlog, 'message')}"
    if unread:
        text += "; it may be among the dead letters that were not read"
    return ConsumerOutcome(consumer=name, state="no_record", text=text)


def _why_unknown(evidence: Evidence, name: str) -> str | None:
    """Return why a missing inbox row does not show that the message is unhandled."""
    home, consumer = evidence.home(name), evidence.named(name)
    if home is None:
        return "its inbox was not searched; name the consumer to include its database"
    if home.down:
        return "its database cannot be used"
    if home not in evidence.inboxes:
        return "its inbox could not be read"
    if consumer is not None and (why := _why_unrecorded(consumer, evidence.message)):
        return why
    if _may_be_pruned(evidence, name, home):
        return "its inbox row may have been pruned"
    return None


def _may_be_pruned(evidence: Evidence, name: str, home: Database) -> bool:
    row = evidence.outbox_row
    sent = None if row is None else row.settled_at
    if sent is not None and evidence.at - sent > evidence.sources.postroom.settings.retention.inbox:
        return True
    # A resend renews the time of sending but not the inbox row, so use the time it became due.
    times = (row.created_at, row.message.deliver_at) if row else (made_at(evidence.id),)
    due = max(filter(None, times), default=None)
    cutoffs = (cutoff.before for cutoff in evidence.cutoffs if cutoff.covers(name, home))
    return any(due is None or due < before for before in cutoffs)


def _why_unrecorded(consumer: Consumer, message: Message | None) -> str | None:
    if message is not None and not consumer.handlers.uses_inbox(message):
        return "its handler has inbox=False, and leaves no record"
    if consumer.ids not in (ids.own, ids.native):
        return "it may know the message by another id, because it sets `ids`"
    return None


def _queues(evidence: Evidence, name: str) -> list[QueueStatus]:
    topic = evidence.topic
    return [
        one
        for queues in evidence.queues.values()
        for one in queues
        if one.group == name and (topic is None or one.topic in {topic, ALL_TOPICS})
    ]


def _backlog(evidence: Evidence, name: str) -> int | None:
    """Return how many messages the broker has for the consumer; None if it cannot tell."""
    queues = _queues(evidence, name)
    if not queues or any(one.delayed is None for one in queues):
        return None
    return sum(map(queue_size, queues))


def _consumer_waits(evidence: Evidence, name: str) -> Iterator[Wait]:
    route, home = inbox_route(name), evidence.home(name)
    known = None if home is None else evidence.participants.get(home)
    serving = live_relays(known.relays, route) if known else []
    counts = [one.consumers for one in _queues(evidence, name) if one.consumers is not None]
    if paused := operator_pause(evidence, home, route):
        yield from paused
    elif serving:
        if all(route in one.paused_routes for one in serving):
            yield paused_consumer(route)
    elif _backlog(evidence, name) != 0 and (
        not any(counts) if counts else _has_heartbeat(evidence.named(name))
    ):
        yield not_running(name, route)


def _has_heartbeat(consumer: Consumer | None) -> bool:
    """Return whether the consumer would be listed among the relays if it ran."""
    return consumer is not None and consumer.mode != "broker"
