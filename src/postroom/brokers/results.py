"""The results of one publish call, in which a failed message stops the later ones of its key."""

from collections.abc import Callable, Sequence

from postroom.errors import BrokerError, NotAttempted
from postroom.message import Message


class BatchResults:
    """Results by position in the batch; they may arrive in any order."""

    def __init__(self, keys: Sequence[str | None]) -> None:
        """Take the key of each message."""
        self._keys = keys
        self.known: dict[int, BrokerError | None] = {}
        """The results so far. One that is set here directly stops no key."""
        self.stopped: dict[str | None, int] = {}
        """For each stopped key, the position of its first failed message."""

    def record(self, position: int, result: BrokerError | None) -> None:
        """Set a message's result; an error stops its key."""
        self.known[position] = result
        if result is not None and (key := self._keys[position]) is not None:
            self.stopped[key] = min(position, self.stopped.get(key, position))

    def skip_if_stopped(self, position: int) -> bool:
        """Record NotAttempted and return True if an earlier message of its key has failed."""
        if not self.stopped or self.stopped.get(self._keys[position], position) >= position:
            return False
        self.known[position] = NotAttempted("an earlier message of its key was not confirmed")
        return True

    def as_list(self, default: BrokerError | None = None) -> list[BrokerError | None]:
        """Return one result for each message, with `default` for those that have none."""
        known = self.known
        return [known.get(position, default) for position in range(len(self._keys))]


def attempt_in_order(
    messages: Sequence[Message], attempt: Callable[[Message], BrokerError | None]
) -> list[BrokerError | None]:
    """Call `attempt` for each message whose key has not been stopped, and return all results."""
    results = BatchResults([message.key for message in messages])
    for position, message in enumerate(messages):
        if not results.skip_if_stopped(position) and (error := attempt(message)) is not None:
            results.record(position, error)
    return results.as_list()
