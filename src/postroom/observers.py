"""Dispatch events to observers."""

import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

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


class Subscribers(Observers):
    """An observer that passes events to observers that are added and removed at run time."""

    __call__ = Observers.emit

    @contextmanager
    def added(self, observer: Observer) -> Iterator[None]:
        """Pass events to the observer during the block."""
        self._observers = (*self._observers, observer)
        try:
            yield
        finally:
            remaining = list(self._observers)
            remaining.remove(observer)
            self._observers = tuple(remaining)


def naming(outbox: str) -> Observer:
    """Return an observer that sets `Event.outbox` for the observers after it."""

    def name(event: Event) -> None:
        # Nobody has seen the event yet, and a copy would slow down every message.
        object.__setattr__(event, "outbox", outbox)

    return name


_log = logging.getLogger(__name__)
