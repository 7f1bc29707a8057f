"""Verify a shop's final state against the orders that were committed."""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, pairwise


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """An order that was committed."""

    message_id: str
    customer: str
    n: int
    amount: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Effect:
    """A row that a consumer wrote for an order. Effects are listed in commit order."""

    message_id: str
    customer: str
    n: int
    amount: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """An outbox row, or a consumer's stored message."""

    message_id: str
    key: str | None
    state: str
    blocks: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Books:
    """The final state of a shop's databases and broker."""

    orders: Sequence[Order] = ()
    effects: Mapping[str, Sequence[Effect]] = field(default_factory=dict)
    """By consumer."""
    outbox: Sequence[Row] = ()
    stored: Mapping[str, Sequence[Row]] = field(default_factory=dict)
    """By consumer: the messages stored in its inbox."""
    waiting: Mapping[str, Collection[str]] = field(default_factory=dict)
    """By consumer: ids still queued at the broker."""
    graves: Mapping[str, Collection[str]] = field(default_factory=dict)
    """By consumer: ids among the broker's dead letters."""
    arrivals: Sequence[str] = ()
    """The id of every message that the broker accepted, including duplicates."""
    taken: Sequence[Effect] | None = None
    """First arrivals at the broker. If set, order is checked here and not at the consumers."""
    excused: Collection[str] = ()
    """Ids exempt from the order check: dead under `continue`, then replayed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The figures of one run."""

    messages: int
    lost: int
    """Committed orders that lack an effect and are not stuck, dead or parked."""
    duplicate_effects: int
    """Effects beyond the first of one message in one consumer."""
    out_of_order: int
    """Orders that took effect before the customer's previous order."""
    stuck: int
    """Messages still pending after the recovery time, except those of parked keys."""
    ghosts: int
    """Messages or effects that match no committed order."""
    resent: int
    """Duplicates that the broker accepted; allowed after a fault."""
    dead: int
    parked: int
    ordered_amount: int
    """Sum of all orders, in cents."""
    effect_amounts: Mapping[str, int]
    """Sum of the effects by consumer, in cents."""

    @property
    def clean(self) -> bool:
        """Whether nothing is lost, applied twice, out of order, stuck or a ghost."""
        return not any(
            (self.lost, self.duplicate_effects, self.out_of_order, self.stuck, self.ghosts)
        )


def judge(books: Books) -> Verdict:
    """Count the violations, as defined on the guarantees page."""
    fates = _Fates(books)
    consumers = tuple(books.effects)
    copies = Counter(books.arrivals)
    return Verdict(
        messages=len(books.orders),
        lost=len(set().union(*(fates.lost(consumer) for consumer in consumers))),
        duplicate_effects=sum(_repeats(books.effects[consumer]) for consumer in consumers),
        out_of_order=_out_of_order(books, fates),
        stuck=len(set().union(*(fates.stuck(consumer) for consumer in consumers))),
        ghosts=len(_ghosts(books)),
        resent=sum(copies.values()) - len(copies),
        dead=len(set().union(*(fates.dead(consumer) for consumer in consumers))),
        parked=len(set().union(*(fates.parked(consumer) for consumer in consumers))),
        ordered_amount=sum(order.amount for order in books.orders),
        effect_amounts={
            consumer: sum(effect.amount for effect in books.effects[consumer])
            for consumer in consumers
        },
    )


class _Rows:
    """The ids in one table, split into dead, parked and due."""

    def __init__(self, rows: Sequence[Row]) -> None:
        blocked = {row.key for row in rows if row.state == "dead" and row.blocks}
        self.dead = {row.message_id for row in rows if row.state == "dead" and not row.blocks}
        self.parked = {
            row.message_id
            for row in rows
            if row.key in blocked and (row.state == "held" or (row.state == "dead" and row.blocks))
        }
        self.due = {
            row.message_id
            for row in rows
            if row.state not in {"sent", "dead"} and row.message_id not in self.parked
        }


class _Fates:
    """Classifies each committed order by its final state."""

    def __init__(self, books: Books) -> None:
        self.committed = {order.message_id for order in books.orders}
        self.outbox = _Rows(books.outbox)
        self._books = books
        self._stored = {
            consumer: _Rows(books.stored.get(consumer, ())) for consumer in books.effects
        }
        self._done = {
            consumer: {effect.message_id for effect in effects}
            for consumer, effects in books.effects.items()
        }

    def dead(self, consumer: str) -> set[str]:
        """Return the ids of dead letters that do not block their key."""
        graves = self._books.graves.get(consumer, ())
        return self.outbox.dead.union(self._stored[consumer].dead, graves)

    def parked(self, consumer: str) -> set[str]:
        """Return the ids of parked messages and of those held behind them."""
        return self.outbox.parked | self._stored[consumer].parked

    def stuck(self, consumer: str) -> set[str]:
        """Return the ids still pending in the outbox, at the broker or in the inbox."""
        waiting = self.committed.intersection(self._books.waiting.get(consumer, ()))
        return self.outbox.due.union(waiting, self._stored[consumer].due)

    def lost(self, consumer: str) -> set[str]:
        """Return the committed ids that have no effect and are not stuck, dead or parked."""
        visible = self.stuck(consumer) | self.dead(consumer) | self.parked(consumer)
        return self.committed - self._done[consumer] - visible


def _repeats(effects: Sequence[Effect]) -> int:
    return len(effects) - len({effect.message_id for effect in effects})


def _out_of_order(books: Books, fates: _Fates) -> int:
    if books.taken is not None:
        missing = fates.committed - {effect.message_id for effect in books.taken}
        gone = fates.outbox.dead | (missing - fates.outbox.parked - fates.outbox.due)
        return _inversions(books, books.taken, gone)
    return sum(
        _inversions(books, effects, fates.dead(name) | fates.lost(name))
        for name, effects in books.effects.items()
    )


def _inversions(books: Books, effects: Sequence[Effect], gone: Collection[str]) -> int:
    """Count orders that overtook the customer's previous one, ignoring `gone` and excused ids."""
    first: dict[str, int] = {}
    for place, effect in enumerate(effects):
        first.setdefault(effect.message_id, place)
    skipped = {*gone, *books.excused}
    by_customer: dict[str, list[Order]] = defaultdict(list)
    for order in sorted(books.orders, key=lambda order: order.n):
        if order.message_id not in skipped:
            by_customer[order.customer].append(order)
    count = 0
    for orders in by_customer.values():
        places = [first.get(order.message_id) for order in orders]
        for before, after in pairwise(places):
            count += after is not None and (before is None or before > after)
    return count


def _ghosts(books: Books) -> set[str]:
    committed = {order.message_id: order for order in books.orders}
    rows = chain(books.outbox, *books.stored.values())
    ghosts = {row.message_id for row in rows if row.message_id not in committed}
    ghosts |= {id_ for id_ in books.arrivals if id_ not in committed}
    for effects in books.effects.values():
        for effect in effects:
            order = committed.get(effect.message_id)
            if order is None or not _same(order, effect):
                ghosts.add(effect.message_id)
    return ghosts


def _same(order: Order, effect: Effect) -> bool:
    return (order.customer, order.n, order.amount) == (effect.customer, effect.n, effect.amount)
