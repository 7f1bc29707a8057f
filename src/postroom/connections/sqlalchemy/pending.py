"""Track the messages that a session writes at commit, across savepoints and rollbacks."""

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from sqlalchemy import inspect
from sqlalchemy.orm import InstanceState, Session, SessionTransaction

from postroom.codecs.unique import Unique
from postroom.errors import PutRefused
from postroom.message import Message
from postroom.message.chain import Block, current_block, ended_blocks

SET_ASIDE = "postroom.set_aside"
"""The key in `Session.info` of a `SetAside`."""


@dataclass(slots=True, eq=False)
class PendingMessage:
    """A message that is written at the commit."""

    message: Message
    writer: Any
    """The `RowWriter` of the outbox that has encoded it; outboxes may share a session's queue."""
    unique: Unique | None = None
    encode: Callable[[], Message] | None = None
    """Set while a blocking codec has not run yet, and `message` is only a placeholder."""
    owner: SessionTransaction | None = None
    """The transaction or savepoint whose rollback drops the message."""
    source: object | None = None
    """The object that recorded the event; None if it was passed to `put`."""
    written_in: SessionTransaction | None = None
    """The transaction or savepoint that has its row, or in which it was a duplicate."""
    claimed_in: SessionTransaction | None = None
    """The transaction or savepoint that has its claim; if None, writing it takes the claim."""
    is_duplicate: bool = False


class PendingMessages:
    """The messages and objects of one session's transaction."""

    def __init__(self, key: Hashable) -> None:
        """Start empty; `key` distinguishes the messages of several outboxes."""
        self._key = key
        self._items: list[PendingMessage] = []
        self._undone: list[PendingMessage] = []
        self._tracked: dict[InstanceState[Any], object] = {}
        self._blocks: dict[InstanceState[Any], Block] = {}
        """The `chain_headers` in which a tracked object has entered the session, if any."""
        self._ended_before: dict[InstanceState[Any], Mapping[str, int]] = {}
        """The value of `ended_blocks` at that time, if any."""
        self.refusal: PutRefused | None = None
        """Why nothing can be put on the session's connection."""
        self.committing = 0
        """Commits that have started but not finished, including those of savepoints."""
        self.restoring = False
        """Whether a rollback has happened and the objects are not yet restored."""
        self.writing = False
        """Whether writing has begun; messages put from now on are written immediately."""
        self.dropped = False
        """Whether the session was closed with unwritten messages."""
        self.inserting = False
        """Whether a statement with its rows is running."""

    # Messages

    def add(
        self, items: Iterable[PendingMessage], owner: SessionTransaction, source: object = None
    ) -> None:
        """Queue messages for the commit, after the earlier ones."""
        for item in items:
            item.owner, item.source = owner, source
            self._items.append(item)

    def remove(self, items: Iterable[PendingMessage]) -> None:
        """Drop these messages."""
        dropped = set(items)
        self._items = [item for item in self._items if item not in dropped]

    def __contains__(self, item: PendingMessage) -> bool:
        """Return whether neither a rollback nor the commit has ended the message's wait."""
        return item in reversed(self._items)

    def unwritten(self) -> list[PendingMessage]:
        """Return the unwritten messages, in order."""
        if not self._items:  # as after each commit
            return []
        return [item for item in self._items if item.written_in is None]

    def promote(self, savepoint: SessionTransaction) -> None:
        """Move a released savepoint's messages to the enclosing transaction."""
        outer = boundary(savepoint.parent)
        for item in self._of(savepoint):
            item.owner = outer
        self._move_rows(savepoint, outer)

    def adopt_recorded(self, inner: PendingMessages, savepoint: SessionTransaction) -> None:
        """Take over the collected events of a commit that only has released a savepoint."""
        for item in inner._items:
            if item.source is not None:
                item.owner = item.written_in = savepoint
                self._items.append(item)

    def undo(self, transaction: SessionTransaction) -> None:
        """Withdraw the messages of a transaction or savepoint that is rolled back."""
        if not self._items:
            return
        self._undone += self._of(transaction)
        self._items = [item for item in self._items if item.owner is not transaction]
        self._move_rows(transaction, None)

    def _move_rows(self, source: SessionTransaction, target: SessionTransaction | None) -> None:
        for item in self._items:
            if item.written_in is source:
                item.written_in = target
            if item.claimed_in is source:
                item.claimed_in = target

    def resolve(self) -> None:
        """Drop the withdrawn messages, once the session's objects are restored.

        An object that is transient again may be added again with its current state, so it keeps its
        events.
        """
        for item in self._undone:
            if item.source is not None and (state := _state(item.source)).transient:
                stashed = PendingMessage(item.message, item.writer, encode=item.encode)
                _stash(state).setdefault(self._key, []).append(stashed)
        self._undone.clear()

    def clear(self) -> None:
        """Drop all messages after a commit."""
        self._items.clear()
        self._undone.clear()

    def _of(self, transaction: SessionTransaction) -> list[PendingMessage]:
        return [item for item in self._items if item.owner is transaction]

    # Objects

    def track(self, instance: object, owner: SessionTransaction) -> None:
        """Track an object that may record events, and keep it alive until the transaction ends."""
        state = _state(instance)
        self._tracked[state] = instance
        if block := current_block.get():
            self._blocks[state] = block
        if ended := ended_blocks.get():
            self._ended_before[state] = ended
        self.add(_stash(state).pop(self._key, ()), owner, instance)

    def other_block_of(self, instance: object) -> Block | None:
        """Return other headers under which it may have recorded its events; None if none differ.

        Those are of the block in which it entered the session, and of any that has ended since.
        """
        ended = ended_blocks.get()
        if not (ended or self._blocks):
            return None
        state, current = _state(instance), current_block.get() or {}
        before = self._ended_before.get(state, {})
        unknown = {name: None for name, count in (ended or {}).items() if before.get(name) != count}
        block = self._blocks.get(state, {})
        if not block.items() <= current.items():
            return {**block, **unknown}
        return {**current, **unknown} if unknown else None

    def tracked(self, session: Session) -> Iterator[object]:
        """Yield the tracked objects that are still in the session, in the order of tracking."""
        for state, instance in list(self._tracked.items()):
            if state.session is session:
                yield instance
            else:
                del self._tracked[state]

    def instances(self) -> list[object]:
        """Return the tracked objects, also after the session was closed."""
        return list(self._tracked.values())

    def retrack(self, instances: Iterable[object]) -> None:
        """Replace the tracked objects with these."""
        self._tracked = {_state(instance): instance for instance in instances}
        if ended := ended_blocks.get():
            self._ended_before = dict.fromkeys(self._tracked, ended) | self._ended_before


class SetAside(NamedTuple):
    """The queues of the transaction around a producer's block with `savepoint_commits`."""

    queues: dict[Any, PendingMessages]
    """By their session outbox."""
    savepoint: SessionTransaction


def boundary(transaction: SessionTransaction | None) -> SessionTransaction:
    """Return the transaction or savepoint that the session's inner transaction belongs to."""
    assert transaction is not None  # noqa: S101 - a savepoint always has a parent
    while transaction.parent is not None and not transaction.nested:
        transaction = transaction.parent
    return transaction


def current(session: Session) -> SessionTransaction | None:
    """Return the innermost savepoint that is open, else the transaction, if any is."""
    return session.get_nested_transaction() or session.get_transaction()


def _state(instance: object) -> InstanceState[Any]:
    state: InstanceState[Any] = inspect(instance, raiseerr=True)
    return state


def _stash(state: InstanceState[Any]) -> dict[Hashable, list[PendingMessage]]:
    """Return the messages stored on an object while it is not in a session."""
    stash: dict[Hashable, list[PendingMessage]] = state.info.setdefault("postroom", {})
    return stash
