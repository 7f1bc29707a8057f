"""Dispatch events to observers."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from types import CoroutineType

from postroom._internal.logs import get_logger
from postroom._internal.redact import without_credentials
from postroom._internal.sensitive_errors import (
    is_sensitive_error,
    quotes_credentials,
    without_frames,
)
from postroom.events import Event, Observer
from postroom.message import is_sensitive


class Observers:
    """Passes every event to every observer; an observer's exception is logged and ignored."""

    _latest = object()
    """Identifies the current state of all `Subscribers` and `_ignores`."""

    def __init__(self, observers: Iterable[Observer] = ()) -> None:
        """Take the observers in the order in which they are called."""
        self._observers = tuple(observers)
        self._by_type: dict[type[Event], list[Callable[[Event], object]]] = {}
        self._version = Observers._latest

    @staticmethod
    def refresh() -> None:
        """Make all instances look again at which observers get which events."""
        Observers._latest = object()

    def emit(self, event: Event) -> None:
        """Call each observer with the event, in order.

        An observer can define `_ignores(kind)` to never get the events of some types.
        """
        kind = type(event)
        version = Observers._latest
        if self._version is not version:
            self._by_type = {}
            self._version = version
        by_type = self._by_type
        if (observers := by_type.get(kind)) is None:
            observers = [observer for observer in self._flattened() if not _ignores(observer, kind)]
            by_type[kind] = observers
        for observer in observers:
            try:
                result_type = type(observer(event))
            except Exception as error:
                _log_failure(observer, [event], error)
            else:
                if result_type is CoroutineType:
                    _warn_not_awaited(getattr(observer, "__name__", type(observer).__name__))

    def emit_each[T](self, make: Callable[[T], Event], items: Sequence[T]) -> None:
        """Emit an event for each item. All must share a type, and a route or consumer.

        An observer that only counts can define `_tally(first, count)` and return True from it; it
        then gets no individual events. If every observer does so, only the first event is built.
        One that defines `_observe_batch(events)` gets them in one call, after the other observers.
        """
        if len(items) <= 1:
            for item in items:
                self.emit(make(item))
            return
        first = make(items[0])
        others = [one for one in self._flattened() if not _tallied(one, first, len(items))]
        if all(isinstance(one, _Naming) for one in others):
            return
        events = list(map(make, items))
        methods = [(observer, vars(type(observer)).get("_observe_batch")) for observer in others]
        if individual := [observer for observer, observe_batch in methods if observe_batch is None]:
            emit = Observers(individual).emit
            for event in events:
                emit(event)
        for observer, observe_batch in methods:
            if observe_batch is not None:
                try:
                    observe_batch(observer, events)
                except Exception as error:
                    _log_failure(observer, events, error)

    def _flattened(self) -> Iterator[Observer]:
        for observer in self._observers:
            if type(observer) is Subscribers:
                yield from observer._flattened()  # noqa: SLF001 - the same class
            else:
                yield observer


def has_sensitive_message(event: Event) -> bool:
    """Return whether the event is about a sensitive message, alone or among others."""
    if hasattr(event, "message"):
        return is_sensitive(event.message)
    entries = [event.entry] if hasattr(event, "entry") else getattr(event, "entries", ())
    return any(is_sensitive(entry.message) for entry in entries)


@cache  # one warning for each name
def _warn_not_awaited(name: str) -> None:
    _log.warning(
        "the observer %s never runs, because it is async and observers are not awaited: "
        "define it with `def`, and pass slow work to a thread pool",
        name,
    )


def _log_failure(observer: object, events: Sequence[Event], error: BaseException) -> None:
    if is_sensitive_error(error) or any(map(has_sensitive_message, events)):
        error = without_frames(error)
    elif quotes_credentials(error):
        error = without_frames(error, lambda each: without_credentials(repr(each)))
    _log.error("observer %r failed on %s", observer, type(events[0]).__name__, exc_info=error)


def _ignores(observer: Observer, kind: type[Event]) -> bool:
    # Not inherited: a subclass may override `__call__`, and expect every event.
    ignores = vars(type(observer)).get("_ignores")
    return ignores is not None and bool(ignores(observer, kind))


def _tallied(observer: Observer, first: Event, count: int) -> bool:
    if _ignores(observer, type(first)):
        return True
    tally = vars(type(observer)).get("_tally")
    try:
        return tally is not None and bool(tally(observer, first, count))
    except Exception as error:
        _log_failure(observer, [first], error)
        return True


class Subscribers(Observers):
    """An observer that passes events to observers that are added and removed at run time."""

    __call__ = Observers.emit

    @contextmanager
    def added(self, observer: Observer) -> Iterator[None]:
        """Pass events to the observer during the block."""
        self._observers = (*self._observers, observer)
        Observers.refresh()
        try:
            yield
        finally:
            remaining = list(self._observers)
            remaining.remove(observer)
            self._observers = tuple(remaining)
            Observers.refresh()


def naming(outbox: str) -> Observer:
    """Return an observer that sets `Event.outbox` for the observers after it."""
    return _Naming(outbox)


class _Naming:
    def __init__(self, outbox: str) -> None:
        self._outbox = outbox

    def __call__(self, event: Event) -> None:
        # Nobody has seen the event yet, and a copy would slow down every message.
        object.__setattr__(event, "outbox", self._outbox)

    def _tally(self, first: Event, _count: int) -> bool:
        self(first)
        return False


_log = get_logger("postroom.observers")
