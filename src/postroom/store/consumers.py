"""What a database records about each of its consumers: its group, subscriptions and moves."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from zlib import crc32

from postroom._internal.patterns import is_pattern, matches_pattern
from postroom.store.contract import Consuming

NEVER = datetime(1970, 1, 1, tzinfo=UTC)
FOREVER = datetime(9999, 1, 1, tzinfo=UTC)
INBOX_PRECISION = timedelta(seconds=1)
"""How far the time of an inbox row may be from that of its transaction."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionRecord:
    """One period in which a consumer takes one type from one topic; times are the store's."""

    type: str
    """A handler's type, alias or pattern."""
    topic: str | None
    """As it is subscribed, with a tenant's prefix; None if it is unknown."""
    handler: str
    """The name of the function or task."""
    uses_inbox: bool
    """Whether a handled message is known to leave an inbox row under its own id."""
    since: datetime | None = None
    """None if it began before the records. A move passes it on with the ids and the backlog.
    A group that its first worker creates gets messages only a moment later."""
    started_at: datetime | None = None
    """When a worker or a move first had it; None if only `postroom topology` has bound it."""
    until: datetime | None = None
    """When its last worker ended; None while it lasts, also if the consumer is stopped."""

    @property
    def fingerprint(self) -> str:
        """Stands for it in the heartbeats of the workers that have it."""
        return _fingerprint(self.type, self.topic, self.uses_inbox)


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveRecord:
    """One run of `postroom move`, as one of its two consumers records it."""

    old: str
    new: str
    is_arrival: bool
    """Whether this is the new consumer's record; both have one name if the database changes."""
    types: Mapping[str, str | None] = field(default_factory=dict)
    """As this consumer names them, each with the old consumer's function if that is known."""
    retires: bool = False
    """Whether the old consumer keeps no type."""
    started_at: datetime
    moved_at: datetime | None = None
    """When the types had passed; only the retirement and the end of the pauses follow."""
    finished_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerRecord:
    """A consumer; the defaults are those of one that the database does not know."""

    name: str
    since: datetime | None = None
    """None if it began before the records."""
    broker: str | None = None
    """The broker's name in the settings; None if it has no broker, or that is unknown."""
    location: str | None = None
    """Identifies that broker, without credentials; empty without one, and None if it is unknown."""
    group: str | None = None
    source: str = ""
    """Its `Source` as JSON; empty for the default."""
    owns_group: bool = False
    """Whether the group is known to be this consumer's, rather than another service's."""
    retired_at: datetime | None = None
    resumed_at: datetime | None = None
    """When an operator last let it start without a move."""
    subscriptions: Sequence[SubscriptionRecord] = ()
    """In the order of their recording. A move takes those of its types away."""
    moves: Sequence[MoveRecord] = ()
    """Oldest first."""

    @property
    def fingerprint(self) -> str:
        """Stands for its broker and group in the heartbeats of the workers that use them."""
        return _fingerprint(self.broker, self.location, self.group, self.source)

    def subscriptions_to(self, message_type: str, at: datetime) -> list[SubscriptionRecord]:
        """Return those that took the type at that time; a pattern counts only if no name does."""
        current = [
            each
            for each in (() if self.retired_at else self.subscriptions)
            if (each.since or NEVER) <= at < (each.until or FOREVER)
            if covers([each.type], message_type)
        ]
        return [each for each in current if each.type == message_type] or current

    def subscribed_to(self, message_type: str, at: datetime) -> bool:
        """Return whether the consumer should have a message of this type that was sent then."""
        return bool(self.subscriptions_to(message_type, at))

    def handled_types(self) -> dict[str, SubscriptionRecord]:
        """Return the last period of each type that it has had a handler for."""
        started = [each for each in self.subscriptions if each.started_at]
        started.sort(key=lambda each: (each.until or FOREVER, FOREVER - (each.started_at or NEVER)))
        return {each.type: each for each in started}

    def last_moves(self, *, arrivals: bool) -> dict[str, MoveRecord]:
        """Return the types whose last move has brought them, or else has taken them away."""
        last = {name: move for move in self.moves if move.moved_at for name in move.types}
        return {name: move for name, move in last.items() if move.is_arrival == arrivals}


async def consumer_record(store: Consuming, name: str) -> ConsumerRecord:
    """Return the consumer's record, or an empty one."""
    return next(iter(await store.consumers(name)), ConsumerRecord(name=name))


def covers(handled: Collection[str], message_type: str) -> bool:
    """Return whether one of these types or patterns takes the type; no pattern takes a task."""
    patterns = filter(is_pattern, () if message_type.startswith("postroom:") else handled)
    return message_type in handled or any(matches_pattern(name, message_type) for name in patterns)


def _fingerprint(*values: object) -> str:
    return f"{crc32(ascii(values).encode()):08x}"
