"""Read a shop's databases and queues directly, bypassing the code under test."""

from collections.abc import Collection, Mapping, Sequence

from postroom.lab.brokers.base import DeadLetter
from postroom.lab.databases.base import Database
from postroom.lab.environment import Environment
from postroom.lab.verification import Effect, FinalState, Order, Row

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


def read(
    env: Environment, order_exempt: Collection[str] = (), *, consumer_order: bool = False
) -> FinalState:
    """Return the final state for `verification.verify`. No consumer may be running.

    Order is checked at the consumers if the driver promises it or `consumer_order` is set.
    """
    orders = [
        Order(message_id=id_, customer=name, n=n, amount=amount)
        for id_, name, n, amount in env.shop.read(
            "SELECT message_id, customer, n, amount FROM orders ORDER BY placed_at"
        )
    ]
    arrived = env.broker.arrivals()
    done = {consumer: effects(env, consumer) for consumer in env.consumers}
    stored = {consumer: _rows(env.effects(consumer)) for consumer in env.consumers}
    letters: dict[str, set[str]] = {}
    for letter in env.broker.dead_letters():
        letters.setdefault(letter.group, set()).add(letter.message_id)
    ordered = consumer_order or env.broker.client().features.ordered_by_key
    return FinalState(
        orders=orders,
        effects=done or {"broker": at_broker(orders, arrived)},
        first_arrivals=None if ordered else at_broker(orders, arrived),
        outbox=_rows(env.shop),
        stored=stored,
        waiting=_waiting(env, done, stored),
        dead_letters=letters,
        arrivals=arrived,
        order_exempt=order_exempt,
    )


def _rows(database: Database) -> Sequence[Row]:
    return [
        Row(message_id=id_, key=key, state=state, blocks=bool(blocks))
        for id_, key, state, blocks in database.read(
            "SELECT id, key, state, blocks FROM postroom_outbox ORDER BY seq"
        )
    ]


def effects(env: Environment, consumer: str) -> Sequence[Effect]:
    """Return a consumer's effects, in commit order per customer."""
    return [
        Effect(message_id=id_, customer=name, n=n, amount=amount)
        for id_, name, n, amount in env.effects(consumer).read(
            "SELECT message_id, customer, n, amount FROM effects ORDER BY place"
        )
    ]


def effect_count(env: Environment) -> int:
    """Count the effects of all consumers; without consumers, distinct messages at the broker."""
    if not env.consumers:
        return len(set(env.broker.arrivals()))
    return sum(
        _count(env.effects(consumer), "SELECT count(*) FROM effects") for consumer in env.consumers
    )


def took_effect(env: Environment, message_id: str) -> bool:
    """Return whether every consumer has committed an effect for this message."""
    sql = "SELECT count(*) FROM effects WHERE message_id = ?"
    return all(_count(env.effects(one), sql, message_id) for one in env.consumers)


def order_count(env: Environment) -> int:
    """Count the orders that were committed."""
    return _count(env.shop, "SELECT count(*) FROM orders")


def arrived(env: Environment, message_id: str) -> int:
    """Count how many times the broker accepted this message."""
    return env.broker.arrivals().count(message_id)


def states(database: Database) -> Mapping[str, int]:
    """Count the rows of an outbox, or a consumer's stored messages, by state."""
    rows = database.read("SELECT state, count(*) FROM postroom_outbox GROUP BY state")
    return {state: count for state, count in rows}  # noqa: C416 - rows of asyncpg are not pairs


def attempts(env: Environment) -> int:
    """Return the total number of attempts counted in the outbox."""
    return _attempts(env.shop)


def reasons(env: Environment) -> Mapping[str, str]:
    """Return the reason for each dead letter in the outbox, the broker or an inbox, by id."""
    dead = env.shop.read("SELECT id, error FROM postroom_outbox WHERE state = 'dead'")
    letters = {letter.message_id: letter.reason for letter in dead_letters(env)}
    return {**{id_: reason for id_, reason in dead}, **letters}  # noqa: C416 - as in states


def dead_letters(env: Environment) -> Sequence[DeadLetter]:
    """Return the consumers' dead letters, from the broker and from their inboxes."""
    return [
        *env.broker.dead_letters(),
        *(
            DeadLetter(
                group=name, message_id=id_, key=key, reason=error, died_at=died_at / 1_000_000
            )
            for name in env.consumers
            for id_, key, error, died_at in env.effects(name).read(_DEAD)
        ),
    ]


def resent(env: Environment) -> int:
    """Count the duplicates that the broker accepted."""
    arrived = env.broker.arrivals()
    return len(arrived) - len(set(arrived))


def owners(env: Environment) -> int:
    """Count the relays that own lanes."""
    return _count(env.shop, "SELECT count(DISTINCT owner) FROM postroom_lane")


def effects_before_first_dead_letter(env: Environment) -> tuple[int, int]:
    """Return the number of effects before the first dead letter, and the total.

    Customers with a dead letter are left out.
    """
    letters = dead_letters(env)
    if not letters:
        return 0, 0
    first = min(letter.died_at for letter in letters)
    affected = {letter.key for letter in letters}
    times = [
        at
        for consumer in env.consumers
        for name, at in env.effects(consumer).read("SELECT customer, at FROM effects")
        if name not in affected
    ]
    return sum(at < first for at in times), len(times)


def backlog(env: Environment) -> tuple[int, int]:
    """Return the number of unsent messages, and of orders that still lack an effect."""
    unsent = _count(env.shop, _UNSENT)
    done = min(
        (
            _count(env.effects(consumer), "SELECT count(DISTINCT message_id) FROM effects")
            for consumer in env.consumers
        ),
        default=effect_count(env),
    )
    return unsent, max(order_count(env) - done, 0)


def outstanding(env: Environment, lost_orders: Collection[str]) -> tuple[int, str]:
    """Return the number of unfinished messages, and a string that changes on any progress.

    The outbox, the broker and the inboxes are read in that order, so a message that moves on
    between two reads is not missed.
    """
    unsent = _count(env.shop, _UNSENT)
    moved = states(env.shop)
    left, tried = env.broker.left()
    if not env.broker.reports_unacked:
        left = max(left, _unfinished(env, lost_orders))
    inboxes = [env.effects(consumer) for consumer in env.consumers]
    stored = [_count(inbox, _UNSENT) for inbox in inboxes]
    kept = [sorted(states(inbox).items()) for inbox in inboxes]
    tries = sum(_attempts(database) for database in (env.shop, *inboxes))
    seen = (unsent, sorted(moved.items()), left, tried, stored, kept, tries, effect_count(env))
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
    env: Environment, done: Mapping[str, Sequence[Effect]], stored: Mapping[str, Sequence[Row]]
) -> Mapping[str, Collection[str]]:
    """Return the ids left at the broker, by group.

    If the broker does not report unacknowledged deliveries, ids that a consumer has already handled
    or stored are ignored: they are duplicates that were requeued at shutdown.
    """
    waiting = env.broker.waiting()
    if env.broker.reports_unacked:
        return waiting
    return {
        group: set(ids)
        - {effect.message_id for effect in done.get(group, ())}
        - {row.message_id for row in stored.get(group, ())}
        for group, ids in waiting.items()
    }


def _unfinished(env: Environment, lost_orders: Collection[str]) -> int:
    """Count arrivals that are not handled, dead or stored, summed over all consumers."""
    arrived = set(env.broker.arrivals()).difference(lost_orders)
    letters = env.broker.dead_letters()
    count = 0
    for consumer in env.consumers:
        dead = {letter.message_id for letter in letters if letter.group == consumer}
        rows = env.effects(consumer).read(_FINISHED)
        count += len(arrived - {id_ for (id_,) in rows} - dead)
    return count
