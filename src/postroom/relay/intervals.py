"""Choose how often a relay polls, sweeps and renews its lease."""

import random
from datetime import timedelta

from postroom.relay.options import RelayOptions
from postroom.store import Sharing, Store

_UNTIL_COMMIT = timedelta(hours=1)


class Intervals:
    """The intervals of the options, or longer ones while the store reports every put.

    Otherwise a process with many idle outboxes would be busy polling them.
    """

    def __init__(self, store: Store, options: RelayOptions) -> None:
        # Ask the class first: a proxy's `__getattr__` may do I/O or raise.
        sharing = hasattr(type(store), "watched")
        self._store = store if sharing and isinstance(store, Sharing) else None
        self._options = options

    @property
    def watched(self) -> bool:
        """Whether the store reports every put."""
        return self._store is not None and self._store.watched

    @property
    def poll(self) -> timedelta:
        """The longest time between two reads."""
        return self._idle(self._options.poll)

    @property
    def sweep(self) -> timedelta:
        """The longest time between two sweeps."""
        longest = self._idle(self._options.sweep)
        return _jittered(longest) if self.watched else longest

    @property
    def wait(self) -> timedelta:
        """The timeout of `Store.wait`."""
        return _UNTIL_COMMIT if self.watched else self._options.poll

    @property
    def renewal(self) -> timedelta:
        """The time between two lease renewals, which also rebalance the lanes."""
        options = self._options
        return _jittered(options.renewal) if self.watched else min(options.renewal, options.share)

    def _idle(self, normal: timedelta) -> timedelta:
        return max(normal, self._options.idle_poll) if self.watched else normal


def _jittered(longest: timedelta) -> timedelta:
    """Keep outboxes that started together from using the database at the same moments."""
    return longest * random.uniform(0.8, 1)  # noqa: S311
