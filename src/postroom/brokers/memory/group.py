"""Track one group's messages: ready, in flight, delayed, blocked by their key, or dead."""

import heapq
from collections import Counter, deque
from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime
from enum import Enum, auto
from secrets import token_hex

from postroom.broker import DeadLetter, Gap, QueueStatus
from postroom.message import Message


class State(Enum):
    """The state of a pending message; all but the first of a key are BEHIND."""

    BEHIND = auto()
    READY = auto()
    OUT = auto()
    DELAYED = auto()


@dataclass(slots=True, eq=False)
class Pending:
    """A message that the group has not finished."""

    position: int
    message: Message
    published_at: datetime
    state: State = State.BEHIND
    failed: int = 0
    deliveries: int = 0


class Group:
    """One group's queue. It has no clock: callers pass the time, `elapsed` in microseconds."""

    def __init__(self, name: str) -> None:
        """Start with no topics."""
        self.name = name
        self.topics: set[str] = set()
        self.dead: list[DeadLetter] = []
        self._lost = Counter[str]()
        """By topic, how many messages were deleted before the group had finished them."""
        self._log_name = token_hex(4)
        self._pending: dict[int, Pending] = {}
        self._keys: dict[str, deque[Pending]] = {}
        self._ready: dict[str, list[int]] = {}
        self._delayed: list[tuple[int, int]] = []

    def add(self, pending: Pending) -> None:
        """Append a message to the queue."""
        self._pending[pending.position] = pending
        key = pending.message.key
        if key is None:
            self._make_ready(pending)
            return
        queue = self._keys.setdefault(key, deque())
        queue.append(pending)
        if len(queue) == 1:
            self._make_ready(pending)

    def take(self, topics: Collection[str], *, now: datetime, elapsed: int) -> Pending | None:
        """Take the first ready message of these topics, dead-lettering any expired ones."""
        self._end_delays(elapsed)
        while (pending := self._first(topics)) is not None:
            expires_at = pending.message.expires_at
            if expires_at is None or expires_at > now:
                pending.state = State.OUT
                pending.deliveries += 1
                return pending
            self.dead_letter(pending, "expired", now)
        return None

    def next_delay(self) -> int | None:
        """Return the `elapsed` value at which the next delayed message is due."""
        return self._delayed[0][0] if self._delayed else None

    def has(self, pending: Pending) -> bool:
        """Return whether the message is still pending."""
        return self._pending.get(pending.position) is pending

    def finish(self, pending: Pending) -> None:
        """Remove the message, and make the next one of its key ready."""
        del self._pending[pending.position]
        key = pending.message.key
        if key is None:
            return
        queue = self._keys[key]
        queue.remove(pending)
        if not queue:
            del self._keys[key]
        elif queue[0].state is State.BEHIND:
            self._make_ready(queue[0])

    def requeue(self, pending: Pending) -> None:
        """Requeue the message at its original position."""
        if self.has(pending):
            self._make_ready(pending)

    def delay(self, pending: Pending, due: int) -> None:
        """Count a failure, and block the message and its key until `elapsed` reaches `due`."""
        pending.failed += 1
        pending.state = State.DELAYED
        heapq.heappush(self._delayed, (due, pending.position))

    def dead_letter(self, pending: Pending, reason: str, now: datetime) -> None:
        """Move the message to the dead letters."""
        letter = DeadLetter(
            group=self.name,
            position=pending.position,
            message=pending.message,
            reason=reason,
            attempts=pending.failed,
            died_at=now,
        )
        self.dead.append(letter)
        self.finish(pending)

    def drop(self, topics: Collection[str]) -> int:
        """Remove these topics with their messages and dead letters; return how many there were."""
        self.topics.difference_update(topics)
        removed = [one for one in self._pending.values() if one.message.topic in topics]
        for pending in removed:
            self.finish(pending)
        kept = [letter for letter in self.dead if letter.message.topic not in topics]
        dropped = len(removed) + len(self.dead) - len(kept)
        self.dead = kept
        return dropped

    def lose(self, before: datetime) -> list[Message]:
        """Delete and return the messages published before then, except those in flight."""
        old = [pending for pending in self._pending.values() if pending.published_at < before]
        lost = [pending for pending in old if pending.state is not State.OUT]
        for pending in lost:
            self.finish(pending)
            self._lost[pending.message.topic] += 1
        return [pending.message for pending in lost]

    def _gaps(self, topic: str) -> tuple[Gap, ...]:
        if not (count := self._lost[topic]):
            return ()
        log = f"{topic} ({self._log_name})"
        return (Gap(group=self.name, topic=topic, log=log, start=0, end=count),)

    def status(self, topic: str) -> QueueStatus:
        """Return the message counts of one topic."""
        mine = [one for one in self._pending.values() if one.message.topic == topic]
        states = Counter(one.state for one in mine)
        return QueueStatus(
            group=self.name,
            topic=topic,
            ready=states[State.READY] + states[State.BEHIND],
            out=states[State.OUT],
            delayed=states[State.DELAYED],
            dead=sum(letter.message.topic == topic for letter in self.dead),
            oldest_at=min((one.published_at for one in mine), default=None),
            gaps=self._gaps(topic),
        )

    def _make_ready(self, pending: Pending) -> None:
        pending.state = State.READY
        heapq.heappush(self._ready.setdefault(pending.message.topic, []), pending.position)

    def _first(self, topics: Collection[str]) -> Pending | None:
        heads = [heap for topic in topics if (heap := self._ready.get(topic))]
        while heads:
            heap = min(heads)
            pending = self._pending.get(heapq.heappop(heap))
            if pending is not None and pending.state is State.READY:
                return pending
            heads = [heap for heap in heads if heap]
        return None

    def _end_delays(self, elapsed: int) -> None:
        while self._delayed and self._delayed[0][0] <= elapsed:
            pending = self._pending.get(heapq.heappop(self._delayed)[1])
            if pending is not None and pending.state is State.DELAYED:
                self._make_ready(pending)
