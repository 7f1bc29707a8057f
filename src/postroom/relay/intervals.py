"""Choose how often a relay polls, sweeps and renews its lease."""

import random
from datetime import timedelta
from functools import cached_property

from postroom.relay.options import RelayOptions
from postroom.store import Store

_UNTIL_COMMIT = timedelta(hours=1)
_MAX_DEFERRED_SWEEPS = 20


class Intervals:
    """The intervals of the options, or longer ones while the store reports every put.

    Otherwise a process with many idle outboxes would be busy polling them.
    """

    def __init__(self, store: Store, options: RelayOptions) -> None:
        self._store = store
        self._options = options

    @property
    def watched(self) -> bool:
        """Whether the store reports every put."""
        return self._store.watched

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
    def shared_poll(self) -> float:
        """Seconds between two polls of a `StoreGroup`, which replace both reads and sweeps."""
        return min(self._options.poll, self._options.sweep).total_seconds()

    @cached_property
    def longest_deferral(self) -> float:
        """Seconds by which shared polls may delay a sweep, which also finds manual changes."""
        sweep = self._options.sweep
        longest = min(_MAX_DEFERRED_SWEEPS * sweep, self._options.idle_poll)
        return _jittered(longest - sweep).total_seconds()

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
    """Keep routes that started together from using the database at the same moments."""
    return longest * random.uniform(0.8, 1)  # noqa: S311
