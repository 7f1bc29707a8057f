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
class FinalState:
    """The final state of a shop's databases and broker."""

    orders: Sequence[Order] = ()
    effects: Mapping[str, Sequence[Effect]] = field(default_factory=dict)
    """By consumer."""
    outbox: Sequence[Row] = ()
    stored: Mapping[str, Sequence[Row]] = field(default_factory=dict)
    """By consumer: the messages stored in its inbox."""
    waiting: Mapping[str, Collection[str]] = field(default_factory=dict)
    """By consumer: ids still queued at the broker."""
    dead_letters: Mapping[str, Collection[str]] = field(default_factory=dict)
    """By consumer: ids among the broker's dead letters."""
    arrivals: Sequence[str] = ()
    """The id of every message that the broker accepted, including duplicates."""
    first_arrivals: Sequence[Effect] | None = None
    """First arrivals at the broker. If set, order is checked here and not at the consumers."""
    order_exempt: Collection[str] = ()
    """Ids exempt from the order check: dead under `continue`, then replayed."""
    unordered: Collection[str] = ()
    """Consumers exempt from the order check: they kept running before a repair."""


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


def verify(final: FinalState) -> Verdict:
    """Count the violations, as defined on the guarantees page."""
    outcomes = _Outcomes(final)
    consumers = tuple(final.effects)
    copies = Counter(final.arrivals)
    return Verdict(
        messages=len(final.orders),
        lost=len(set().union(*(outcomes.lost(consumer) for consumer in consumers))),
        duplicate_effects=sum(_duplicates(final.effects[consumer]) for consumer in consumers),
        out_of_order=_out_of_order(final, outcomes),
        stuck=len(set().union(*(outcomes.stuck(consumer) for consumer in consumers))),
        ghosts=len(_ghosts(final)),
        resent=sum(copies.values()) - len(copies),
        dead=len(set().union(*(outcomes.dead(consumer) for consumer in consumers))),
        parked=len(set().union(*(outcomes.parked(consumer) for consumer in consumers))),
        ordered_amount=sum(order.amount for order in final.orders),
        effect_amounts={
            consumer: sum(effect.amount for effect in final.effects[consumer])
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


class _Outcomes:
    """Classifies each committed order by its final state."""

    def __init__(self, final: FinalState) -> None:
        self.committed = {order.message_id for order in final.orders}
        self.outbox = _Rows(final.outbox)
        self._final = final
        self._stored = {
            consumer: _Rows(final.stored.get(consumer, ())) for consumer in final.effects
        }
        self._done = {
            consumer: {effect.message_id for effect in effects}
            for consumer, effects in final.effects.items()
        }

    def dead(self, consumer: str) -> set[str]:
        """Return the ids of dead letters that do not block their key."""
        dead_letters = self._final.dead_letters.get(consumer, ())
        return self.outbox.dead.union(self._stored[consumer].dead, dead_letters)

    def parked(self, consumer: str) -> set[str]:
        """Return the ids of parked messages and of those held behind them."""
        return self.outbox.parked | self._stored[consumer].parked

    def stuck(self, consumer: str) -> set[str]:
        """Return the ids still pending in the outbox, at the broker or in the inbox."""
        waiting = self.committed.intersection(self._final.waiting.get(consumer, ()))
        return self.outbox.due.union(waiting, self._stored[consumer].due)

    def lost(self, consumer: str) -> set[str]:
        """Return the committed ids that have no effect and are not stuck, dead or parked."""
        visible = self.stuck(consumer) | self.dead(consumer) | self.parked(consumer)
        return self.committed - self._done[consumer] - visible


def _duplicates(effects: Sequence[Effect]) -> int:
    return len(effects) - len({effect.message_id for effect in effects})


def _out_of_order(final: FinalState, outcomes: _Outcomes) -> int:
    if final.first_arrivals is not None:
        missing = outcomes.committed - {effect.message_id for effect in final.first_arrivals}
        gone = outcomes.outbox.dead | (missing - outcomes.outbox.parked - outcomes.outbox.due)
        return _inversions(final, final.first_arrivals, gone)
    return sum(
        _inversions(final, effects, outcomes.dead(name) | outcomes.lost(name))
        for name, effects in final.effects.items()
        if name not in final.unordered
    )


def _inversions(final: FinalState, effects: Sequence[Effect], gone: Collection[str]) -> int:
    """Count orders that overtook the customer's previous one, ignoring `gone` and excused ids."""
    first: dict[str, int] = {}
    for position, effect in enumerate(effects):
        first.setdefault(effect.message_id, position)
    skipped = {*gone, *final.order_exempt}
    by_customer: dict[str, list[Order]] = defaultdict(list)
    for order in sorted(final.orders, key=lambda order: order.n):
        if order.message_id not in skipped:
            by_customer[order.customer].append(order)
    count = 0
    for orders in by_customer.values():
        positions = [first.get(order.message_id) for order in orders]
        for before, after in pairwise(positions):
            count += after is not None and (before is None or before > after)
    return count


def _ghosts(final: FinalState) -> set[str]:
    committed = {order.message_id: order for order in final.orders}
    rows = chain(final.outbox, *final.stored.values())
    ghosts = {row.message_id for row in rows if row.message_id not in committed}
    ghosts |= {id_ for id_ in final.arrivals if id_ not in committed}
    for effects in final.effects.values():
        for effect in effects:
            order = committed.get(effect.message_id)
            if order is None or not _same(order, effect):
                ghosts.add(effect.message_id)
    return ghosts


def _same(order: Order, effect: Effect) -> bool:
    return (order.customer, order.n, order.amount) == (effect.customer, effect.n, effect.amount)
