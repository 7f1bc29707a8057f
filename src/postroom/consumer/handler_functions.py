"""Check the functions that are given as handlers, and adapt them to one way of calling."""

import inspect
from collections.abc import Callable, Sequence
from functools import update_wrapper, wraps
from typing import Any

from postroom._internal.arguments import check_run, signature_of
from postroom.consumer.contexts import batch_context
from postroom.consumer.registration import Handler
from postroom.errors import SettingsError
from postroom.policies.retry import RetryAfter


def with_context(handler: Callable[..., Any]) -> Handler:
    """Return the handler as a function of an event and a context; reject what cannot be one."""
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise SettingsError(
            f"{handler.__name__} is a generator function and would never run; remove `yield`"
        )
    if accepts(handler, 2) and not _forwards_event_only(handler):
        return handler
    if not accepts(handler, 1):
        name = getattr(handler, "__name__", "the handler")
        raise SettingsError(
            f"{name}{_signature(handler)} cannot be a handler, which takes one or two arguments: "
            f"def {name}(event, context)"
        )
    return wraps(handler)(lambda event, _context: handler(event))


def function_name(function: object) -> str:
    """Return the name of a function, or of a callable object's class."""
    return getattr(function, "__name__", type(function).__name__)


def accepts(function: Callable[..., Any], count: int) -> bool:
    """Return whether it may be callable with this many arguments."""
    try:
        _signature(function).bind(*range(count))
    except ValueError:  # some C functions have no signature
        return True
    except TypeError:
        return False
    return True


def _signature(function: Callable[..., Any]) -> inspect.Signature:
    # A decorator may supply extra arguments, so the wrapped function is not inspected.
    return signature_of(function, follow_wrapped=False)


def _forwards_event_only(handler: Callable[..., Any]) -> bool:
    """Return whether only `*args` decorators surround a handler that takes no context."""
    inner = inspect.unwrap(handler, stop=lambda wrapper: not accepts(wrapper, 0))
    bound = int(inspect.ismethod(handler) and inner is not handler)
    return accepts(inner, bound + 1) and not accepts(inner, bound + 2)


def require_run(result: object) -> None:
    """Raise TypeError if a handler returned an awaitable or generator that would never run."""
    if isinstance(result, RetryAfter):  # returned by mistake
        raise result
    check_run(
        result,
        "handler",
        "a decorator of an async function must also be async, and await it",
    )


def is_async(handler: Handler) -> bool:
    """Return whether calling the handler returns an awaitable."""
    call = inspect.unwrap(handler, stop=inspect.iscoroutinefunction)
    return inspect.iscoroutinefunction(call) or inspect.iscoroutinefunction(
        getattr(call, "__call__", None)  # noqa: B004 - the method itself is inspected
    )


class BatchHandler:
    """Wraps a batch handler so that it can also be called with a single event."""

    def __init__(self, handler: Callable[..., Any]) -> None:
        """Wrap a sync or async handler, and copy its metadata."""
        update_wrapper(self, handler)
        self._handler = with_context(handler)

    def __call__(self, event: object, context: Any) -> Any:
        """Handle one event, as a batch of one."""
        return self.call_batch([event], [context])

    def call_batch(self, events: Sequence[object], contexts: Sequence[Any]) -> Any:
        """Handle a batch of events."""
        return self._handler(events, batch_context(contexts))
