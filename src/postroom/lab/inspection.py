"""Read a shop's databases and queues directly, bypassing the code under test."""

from collections.abc import Collection, Mapping, Sequence

from postroom.lab.brokers.base import Grave
from postroom.lab.databases.base import Database
from postroom.lab.environment import Places
from postroom.lab.verification import Books, Effect, Order, Row

_UNSENT = """
SELECT count(*) FROM postroom_outbox AS entry
WHERE state IN ('scheduled', 'ready', 'waiting') OR (state = 'held' AND NOT EXISTS (
    SELECT 1 FROM postroom_outbox AS head
    WHERE head.key = entry.key AND head.state = 'dead' AND head.blocks
))
"""


_DEAD = "SELECT id, key, error, settled_at FROM postroom_outbox WHERE state = 'dead'"
_FINISHED = "SELECT message_id FROM effects UNION SELECT id FROM postroom_outbox"
"""Ids that a consumer has handled or stored."""


def read(places: Places, excused: Collection[str] = ()) -> Books:
    """Return the final state for `verification.judge`. No consumer may be running."""
    orders = [
        Order(message_id=id_, customer=name, n=n, amount=amount)
        for id_, name, n, amount in places.shop.read(
            "SELECT message_id, customer, n, amount FROM orders ORDER BY placed_at"
        )
    ]
    arrived = places.broker.arrivals()
    done = {consumer: effects(places, consumer) for consumer in places.consumers}
    stored = {consumer: _rows(places.effects(consumer)) for consumer in places.consumers}
    buried: dict[str, set[str]] = {}
    for grave in places.broker.graves():
        buried.setdefault(grave.group, set()).add(grave.message_id)
    ordered = places.broker.client().features.ordered_by_key
    return Books(
        orders=orders,
        effects=done or {"broker": at_broker(orders, arrived)},
        taken=None if ordered else at_broker(orders, arrived),
        outbox=_rows(places.shop),
        stored=stored,
        waiting=_waiting(places, done, stored),
        graves=buried,
        arrivals=arrived,
        excused=excused,
    )


def _rows(database: Database) -> Sequence[Row]:
    return [
        Row(message_id=id_, key=key, state=state, blocks=bool(blocks))
        for id_, key, state, blocks in database.read(
            "SELECT id, key, state, blocks FROM postroom_outbox ORDER BY seq"
        )
    ]


def effects(places: Places, consumer: str) -> Sequence[Effect]:
    """Return a consumer's effects, in commit order per customer."""
    return [
        Effect(message_id=id_, customer=name, n=n, amount=amount)
        for id_, name, n, amount in places.effects(consumer).read(
            "SELECT message_id, customer, n, amount FROM effects ORDER BY place"
        )
    ]


def effect_count(places: Places) -> int:
    """Count the effects of all consumers; without consumers, distinct messages at the broker."""
    if not places.consumers:
        return len(set(places.broker.arrivals()))
    return sum(
        _count(places.effects(consumer), "SELECT count(*) FROM effects")
        for consumer in places.consumers
    )


def in_effect(places: Places, message_id: str) -> bool:
    """Return whether every consumer has committed an effect for this message."""
    sql = "SELECT count(*) FROM effects WHERE message_id = ?"
    return all(_count(places.effects(one), sql, message_id) for one in places.consumers)


def order_count(places: Places) -> int:
    """Count the orders that were committed."""
    return _count(places.shop, "SELECT count(*) FROM orders")


def arrived(places: Places, message_id: str) -> int:
    """Count how many times the broker accepted this message."""
    return places.broker.arrivals().count(message_id)


def states(database: Database) -> Mapping[str, int]:
    """Count the rows of an outbox, or a consumer's stored messages, by state."""
    rows = database.read("SELECT state, count(*) FROM postroom_outbox GROUP BY state")
    return {state: count for state, count in rows}  # noqa: C416 - rows of asyncpg are not pairs


def attempts(places: Places) -> int:
    """Return the total number of attempts counted in the outbox."""
    return _attempts(places.shop)


def reasons(places: Places) -> Mapping[str, str]:
    """Return the reason for each dead letter in the outbox, the broker or an inbox, by id."""
    dead = places.shop.read("SELECT id, error FROM postroom_outbox WHERE state = 'dead'")
    buried = {grave.message_id: grave.reason for grave in graves(places)}
    return {**{id_: reason for id_, reason in dead}, **buried}  # noqa: C416 - as in states


def graves(places: Places) -> Sequence[Grave]:
    """Return the consumers' dead letters, from the broker and from their inboxes."""
    return [
        *places.broker.graves(),
        *(
            Grave(group=name, message_id=id_, key=key, reason=error, died_at=died_at / 1_000_000)
            for name in places.consumers
            for id_, key, error, died_at in places.effects(name).read(_DEAD)
        ),
    ]


def resent(places: Places) -> int:
    """Count the duplicates that the broker accepted."""
    arrived = places.broker.arrivals()
    return len(arrived) - len(set(arrived))


def owners(places: Places) -> int:
    """Count the relays that own lanes."""
    return _count(places.shop, "SELECT count(DISTINCT owner) FROM postroom_lane")


def before_first_death(places: Places) -> tuple[int, int]:
    """Return the number of effects before the first dead letter, and the total.

    Customers with a dead letter are left out.
    """
    buried = graves(places)
    if not buried:
        return 0, 0
    first = min(grave.died_at for grave in buried)
    struck = {grave.key for grave in buried}
    times = [
        at
        for consumer in places.consumers
        for name, at in places.effects(consumer).read("SELECT customer, at FROM effects")
        if name not in struck
    ]
    return sum(at < first for at in times), len(times)


def backlog(places: Places) -> tuple[int, int]:
    """Return the number of unsent messages, and of orders that still lack an effect."""
    unsent = _count(places.shop, _UNSENT)
    done = min(
        (
            _count(places.effects(consumer), "SELECT count(DISTINCT message_id) FROM effects")
            for consumer in places.consumers
        ),
        default=effect_count(places),
    )
    return unsent, max(order_count(places) - done, 0)


def outstanding(places: Places) -> tuple[int, str]:
    """Return the number of unfinished messages, and a string that changes on any progress.

    The outbox, the broker and the inboxes are read in that order, so a message that moves on
    between two reads is not missed.
    """
    unsent = _count(places.shop, _UNSENT)
    moved = states(places.shop)
    left, tried = places.broker.left()
    if not places.broker.tells_hands:
        left = max(left, _unfinished(places))
    inboxes = [places.effects(consumer) for consumer in places.consumers]
    stored = [_count(inbox, _UNSENT) for inbox in inboxes]
    kept = [sorted(states(inbox).items()) for inbox in inboxes]
    tries = sum(_attempts(database) for database in (places.shop, *inboxes))
    seen = (unsent, sorted(moved.items()), left, tried, stored, kept, tries, effect_count(places))
    return unsent + left + sum(stored), repr(seen)


def at_broker(orders: Sequence[Order], arrived: Sequence[str]) -> Sequence[Effect]:
    """Return the first arrival of each order at the broker as an `Effect`."""
    placed = {order.message_id: order for order in orders}
    return [
        Effect(message_id=id_, customer=order.customer, n=order.n, amount=order.amount)
        for id_ in dict.fromkeys(arrived)
        if (order := placed.get(id_)) is not None
    ]


def _attempts(database: Database) -> int:
    return _count(database, "SELECT coalesce(sum(attempts), 0) FROM postroom_outbox")


def _count(database: Database, sql: str, *values: object) -> int:
    ((count,),) = database.read(sql, *values)
    return int(count)


def _waiting(
    places: Places, done: Mapping[str, Sequence[Effect]], stored: Mapping[str, Sequence[Row]]
) -> Mapping[str, Collection[str]]:
    """Return the ids left at the broker, by group.

    If the broker does not report unacknowledged deliveries, ids that a consumer has already handled
    or stored are ignored: they are duplicates that were requeued at shutdown.
    """
    waiting = places.broker.waiting()
    if places.broker.tells_hands:
        return waiting
    return {
        group: set(ids)
        - {effect.message_id for effect in done.get(group, ())}
        - {row.message_id for row in stored.get(group, ())}
        for group, ids in waiting.items()
    }


def _unfinished(places: Places) -> int:
    """Count arrivals that are not handled, dead or stored, summed over all consumers."""
    arrived, buried = set(places.broker.arrivals()), places.broker.graves()
    count = 0
    for consumer in places.consumers:
        dead = {grave.message_id for grave in buried if grave.group == consumer}
        rows = places.effects(consumer).read(_FINISHED)
        count += len(arrived - {id_ for (id_,) in rows} - dead)
    return count
