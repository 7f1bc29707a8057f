"""References to messages: what each step of a change passes to the next."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from sys import intern
from typing import Literal, NamedTuple

from postroom._internal.clock import to_micros
from postroom.consumer.failure_hooks import call_id_of
from postroom.consumer.failures import letter_reason
from postroom.message import State, WaitReason, made_at
from postroom.operations.changes.model import Action
from postroom.operations.dead.sources import NEVER, DeadMessage, MessageSource, StoreSource
from postroom.store.waits import queued_hook_id

HookState = Literal["queued", "presumed", "dead", "unknown", "call_replayed", "call_gone"]
"""What became of a dead call's hook or, for the last two, of a dead hook's call."""


class Location(NamedTuple):
    """One route in a database, or one group in a broker."""

    route: str
    owner: str | None = None
    """A consumer whose own database has the rows; None for the configured database."""
    broker: str | None = None
    group: str | None = None


class Pin(NamedTuple):
    """A message in the state in which it was previewed."""

    location: Location
    id: str
    position: int
    """Its seq, or its position in the broker."""
    state: State
    blocks: bool
    time: int | None
    """When it died or is due, in microseconds."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class MessageRef:
    """A message without its content, so that a change can hold very many."""

    source: MessageSource
    route: str
    id: str
    position: int
    """Its seq, or its position in the broker."""
    index: int
    """Rises in the order in which its source would replay it."""
    type: str
    key: str | None
    version: int | None
    state: State
    blocks: bool
    since: datetime
    """When it first took a place in the order of its key, as far as that is known."""
    time: int | None
    """When it died or is due, in microseconds."""
    error: str
    """The first line."""
    wait_reason: WaitReason | None = None
    expires_at: datetime | None = None
    hook_id: str | None = None
    """Of a dead call: its hook."""
    call_id: str | None = None
    """Of a hook: its call."""
    hook_state: HookState | None = None
    """Set for a replay, like `dead_hook_ids`."""
    dead_hook_ids: tuple[str, ...] = ()

    @property
    def location(self) -> Location:
        """Where another process finds it."""
        if isinstance(source := self.source, StoreSource):
            return Location(self.route, source.database.owner)
        return Location(self.route, None, source.server, source.group)

    def pin(self, action: Action) -> Pin:
        """Return what stays equal while the action still applies to it."""
        # A message with a short backoff could otherwise never be discarded.
        timeless = action == "discard_waiting" and self.state is not State.SCHEDULED
        time = None if timeless else self.time
        return Pin(self.location, self.id, self.position, self.state, self.blocks, time)


def make_ref(source: MessageSource, read: DeadMessage, index: int = 0) -> MessageRef:
    """Return the reference to a message of this source; `index` orders a broker's letters."""
    message, entry = read.message, read.entry
    if entry is None:
        since, time = made_at(message.id) or read.dead_at or NEVER, read.dead_at
    else:
        since = max(entry.created_at or NEVER, message.deliver_at or NEVER)
        time = read.dead_at if entry.state is State.DEAD else entry.due_at
    return MessageRef(
        source=source,
        route=intern(read.route),
        id=message.id,
        position=entry.seq if entry else read.position or 0,
        index=entry.seq if entry else index,
        type=intern(message.type),
        key=message.key,
        version=message.version,
        state=entry.state if entry else State.DEAD,
        blocks=entry is not None and entry.blocks,
        since=since,
        time=None if time is None else to_micros(time),
        error=(read.error or "").partition("\n")[0],
        expires_at=message.expires_at,
        wait_reason=entry.wait_reason if entry else letter_reason(read.error or ""),
        hook_id=queued_hook_id(entry) if entry else None,
        call_id=call_id_of(message),
    )


def by_source(refs: Iterable[MessageRef]) -> dict[tuple[MessageSource, str], list[MessageRef]]:
    """Split messages by their source and route, and keep their order."""
    parts: dict[tuple[MessageSource, str], list[MessageRef]] = {}
    for ref in refs:
        parts.setdefault((ref.source, ref.route), []).append(ref)
    return parts
