"""Dispatch events to observers."""

import logging
from collections.abc import Iterable

from postroom.events import Event, Observer


class Observers:
    """Passes every event to every observer; an observer's exception is logged and ignored."""

    def __init__(self, observers: Iterable[Observer] = ()) -> None:
        """Take the observers in the order in which they are called."""
        self._observers = tuple(observers)

    def emit(self, event: Event) -> None:
        """Call each observer with the event, in order."""
        for observer in self._observers:
            try:
                observer(event)
            except Exception:
                _log.exception("observer %r failed on %s", observer, type(event).__name__)


_log = logging.getLogger(__name__)
