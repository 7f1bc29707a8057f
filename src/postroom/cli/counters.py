"""Count events for the summary that a command prints when it exits."""

from collections import Counter

from postroom import events

_OUTAGE_EVENTS = frozenset(
    {
        events.Paused,
        events.Resumed,
        events.ConsumerPaused,
        events.ConsumerResumed,
        events.StoreLost,
        events.StoreBack,
    }
)
_UNCOUNTED = frozenset({events.Handling, events.Handled, events.Acknowledged})


class EventCounter:
    """Counts events by type, and tracks the outages of stores, routes and consumers."""

    def __init__(self) -> None:
        """Start with all counts at zero."""
        self._counts: Counter[type[events.Event]] = Counter()
        self._paused: dict[str, str] = {}
        self._store_errors: dict[str, str] = {}

    def __call__(self, event: events.Event) -> None:
        """Count one event."""
        kind = type(event)
        self._counts[kind] += 1
        if kind not in _OUTAGE_EVENTS:  # matching classes is slow, and most events are per message
            return
        match event:
            case events.Paused(route=name, error=error):
                self._paused[name] = error
            case events.ConsumerPaused(consumer=name, error=error):
                self._paused[name] = error
            case events.Resumed(route=name) | events.ConsumerResumed(consumer=name):
                self._paused.pop(name, None)
            case events.StoreLost(relay=name, error=error):
                self._store_errors[name] = error
            case events.StoreBack(relay=name):
                self._store_errors.pop(name, None)
            case _:
                pass

    def _ignores(self, kind: type[events.Event]) -> bool:
        """See `Observers.emit`."""
        return kind in _UNCOUNTED

    def _tally(self, first: events.Event, count: int) -> bool:
        """See `Observers.emit_each`."""
        self(first)
        self._counts[type(first)] += count - 1
        return True

    def count(self, kind: type[events.Event]) -> int:
        """Return the number of events of this type."""
        return self._counts[kind]

    @property
    def outage(self) -> str | None:
        """Why the store is unusable, or why a route or consumer is paused; None if all work."""
        return next(iter(self._store_errors.values()), self.paused)

    @property
    def paused(self) -> str | None:
        """Why a route or consumer is currently paused; None if none is."""
        return next(iter(self._paused.values()), None)
