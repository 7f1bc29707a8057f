"""Hold the locked messages of one receiver, and decide which may be delivered next."""

from collections.abc import Iterator
from dataclasses import dataclass

from azure.servicebus import ServiceBusReceivedMessage

from postroom.message import Message


@dataclass(slots=True, eq=False, kw_only=True)
class Locked:
    """A received message that is not settled. Times are those of the event loop."""

    raw: ServiceBusReceivedMessage
    message: Message
    redelivered: bool
    renew_at: float
    out: bool = False
    """Whether the consumer has it."""
    delivered: bool = False
    """Whether the consumer ever had it."""
    due: float = 0.0
    """The end of its retry delay."""
    failures: int = 0


class Buffer:
    """The messages in the order of their arrival.

    A retried or released message stays here and keeps its lock. Abandoning it could not delay it,
    would let prefetched messages overtake it, and would count toward `MaxDeliveryCount`.
    """

    def __init__(self, *, ordered: bool) -> None:
        """If `ordered`, a message that was given back stops the later ones of its key."""
        self._ordered = ordered
        self._held: dict[Locked, None] = {}

    def __len__(self) -> int:
        """Return the number of messages."""
        return len(self._held)

    def __iter__(self) -> Iterator[Locked]:
        """Iterate over a copy."""
        return iter(tuple(self._held))

    def __contains__(self, one: Locked) -> bool:
        """Return whether the message is still locked and not settled."""
        return one in self._held

    def add(self, one: Locked) -> None:
        """Append a message."""
        self._held[one] = None

    def remove(self, one: Locked) -> None:
        """Remove a message that was settled or whose lock was lost; idempotent."""
        self._held.pop(one, None)

    def clear(self) -> None:
        """Remove all messages."""
        self._held.clear()

    def delayed(self, now: float) -> int:
        """Return the number of messages that wait for a retry."""
        return sum(one.due > now for one in self._held)

    def blocked(self, now: float) -> int:
        """Return the number of messages whose key waits for a retry."""
        keys = {locked.message.key for locked in self._held if locked.due > now}
        return sum(locked.message.key in keys for locked in self._held) if keys else 0

    @property
    def any_out(self) -> bool:
        """Whether the consumer has any of the messages."""
        return any(one.out for one in self._held)

    def next(self, now: float) -> Locked | None:
        """Return the first message that may be delivered."""
        stopped: set[str | None] = set()
        for one in self._held:
            key = one.message.key
            if one.out or key in stopped:
                continue
            keyed = self._ordered and key is not None
            if one.due <= now and not (keyed and one.delivered and self._overtaken(one)):
                return one
            if keyed:
                stopped.add(key)
        return None

    def _overtaken(self, one: Locked) -> bool:
        """Return whether the consumer still has a later message of the key, to give back too."""
        held = list(self._held)
        later = held[held.index(one) + 1 :]
        return any(other.out and other.message.key == one.message.key for other in later)
