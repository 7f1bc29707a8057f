"""Count where the messages of a preview are now, without changing anything."""

from collections import Counter
from collections.abc import Collection, Sequence

from postroom._internal.clock import to_micros
from postroom.app import Postroom
from postroom.broker import Keeper, QueueStatus
from postroom.consumer import Consumer
from postroom.consumer.backlog import STILL_RUNNING
from postroom.errors import BrokerError, StoreError
from postroom.message import Entry, State
from postroom.operations.changes.exact import database_of, keeper_of
from postroom.operations.changes.model import Action, Outcome
from postroom.operations.changes.select import read_rows
from postroom.operations.changes.token import Pin, Place, decode
from postroom.operations.dead.sources import letters_with
from postroom.operations.notices import broker_unreachable
from postroom.operations.passive import broker_not_read, can_browse
from postroom.operations.search import UNSTORABLE
from postroom.operations.sources import Database, Databases, open_databases
from postroom.store import InboxLookup, Query, consumer_of

_UNSENT = tuple(one for one in State if one is not State.SENT)
_MAX_LOOKUPS = 1000
"""An inbox is asked for one id at a time; beyond this many, the queue's backlog is used."""


async def outcome(postroom: Postroom, text: str, consumers: Sequence[Consumer]) -> Outcome:
    """Return the counts; a broker or a consumer's database that is down is a warning."""
    token, counts = decode(postroom, text), Counter[str]()
    databases = await open_databases(postroom, consumers)
    for place, pins in token.by_place().items():
        if place.broker is None:
            database = database_of(databases, place)
        else:
            database = databases.homes.get(consumer_of(place.route) or "", databases.all[0])
        try:
            if database.down:
                counts["unknown"] += len(pins)
            elif place.broker is None:
                rows = await _unsent(database, place, [one.id for one in pins])
                counts.update(rows.get(one.id, "finished") for one in pins)
            else:
                counts += await _letters(postroom, databases, database, token.action, pins)
        except StoreError as error:
            if database.owner is None:
                raise
            databases.leave_out(database, error)
            counts["unknown"] += len(pins)
        except BrokerError as error:
            databases.warnings.append(broker_unreachable(place.broker or "", error.reason))
            counts["unknown"] += len(pins)
    return Outcome(
        dead=counts["dead"],
        waiting=counts["waiting"],
        pending=counts["pending"],
        finished=counts["finished"],
        unknown=counts["unknown"],
        warnings=tuple(dict.fromkeys(databases.warnings)),
    )


async def _unsent(database: Database, place: Place, ids: Collection[str]) -> dict[str, str]:
    """Return the field of `Outcome` that counts each of these rows, unless it is finished."""
    if not (storable := [one for one in ids if not UNSTORABLE.search(one)]):
        return {}
    query = Query(states=_UNSENT, route=place.route, ids=storable)
    return {one.message.id: _kind(one) async for one in read_rows(database.store, query)}


def _kind(row: Entry) -> str:
    if row.state is State.DEAD:
        return "dead"
    return "pending" if row.state is State.READY or row.error == STILL_RUNNING.error else "waiting"


async def _letters(
    postroom: Postroom, databases: Databases, home: Database, action: Action, pins: Sequence[Pin]
) -> Counter[str]:
    """Follow the dead letters of one group: to its queue, and then to its consumer's inbox."""
    place, counts = pins[0].place, Counter[str]()
    broker, group = keeper_of(postroom, place), place.group or ""
    postroom.know([group])
    before = await _queues(broker, group)
    dead = sum(one.dead for one in before)
    unread = bool(dead) and not can_browse(broker)
    if dead and not unread:
        rest = await _not_dead(broker, action, pins)
        counts["dead"], pins = len(pins) - len(rest), rest
    if action == "discard":
        counts["unknown" if unread else "finished"] += len(pins)
    elif pins:
        counts += await _replayed(broker, home, pins, before, unread=unread)
    if counts["unknown"]:
        databases.warnings.append(broker_not_read(place.broker or "", group, dead))
    return counts


async def _not_dead(broker: Keeper, action: Action, pins: Sequence[Pin]) -> list[Pin]:
    letters = await letters_with(broker, pins[0].place.group or "", {one.id for one in pins})
    same = {(one.message.id, one.position) for one in letters}
    latest = {one.message.id: to_micros(one.died_at) for one in letters if action == "replay"}
    return [
        one
        for one in pins
        if (one.id, one.position) not in same and latest.get(one.id, 0) <= (one.time or 0)
    ]


async def _replayed(
    broker: Keeper,
    home: Database,
    pins: Sequence[Pin],
    before: Sequence[QueueStatus],
    *,
    unread: bool,
) -> Counter[str]:
    place = pins[0].place
    after = await _queues(broker, place.group or "")
    rows = await _unsent(home, place, [one.id for one in pins])
    counts = Counter(rows[one.id] for one in pins if one.id in rows)
    ids = [one.id for one in pins if one.id not in rows]
    left = len(ids)
    looked_up = False
    if isinstance(inbox := home.store, InboxLookup) and left <= _MAX_LOOKUPS:
        looked_up, consumer = True, consumer_of(place.route)
        left = sum([consumer not in await inbox.handled(one) for one in ids])
    counts["finished"] += len(ids) - left
    if unread:
        counts["unknown"] += left
        return counts
    queued = max(sum(one.ready + one.out for one in each) for each in (before, after))
    delayed = max(sum(one.delayed or 0 for one in each) for each in (before, after))
    # The backlog proves nothing if a message died meanwhile, or on RabbitMQ, which does not report
    # the deliveries of other processes.
    moved = [one.dead for one in before] != [one.dead for one in after]
    if moved or (looked_up and not can_browse(broker)):
        queued = max(queued, left - delayed)
    counts["pending"] += (pending := min(left, queued))
    counts["waiting"] += (waiting := min(left - pending, delayed))
    counts["finished"] += left - pending - waiting
    return counts


async def _queues(broker: Keeper, group: str) -> Sequence[QueueStatus]:
    return [one for one in await broker.queues() if one.group == group]
