"""The types of the decorators that `on` and `on_batch` return, for type checkers."""

from collections.abc import Callable
from typing import Any, Protocol, TypedDict, overload

from postroom._internal.durations import Duration


class BatchOptions(TypedDict, total=False):
    """The options of `on_batch` that do not change the event's type."""

    topic: str | None
    timeout: Duration | None
    time_limit: Duration | None
    inbox: bool


class HandlerOptions(BatchOptions, total=False):
    """The same for `on`."""

    transaction: bool


class _Takes[E, **P, R](Protocol):
    """A function must match both overloads: one checks its event, one captures its signature."""

    @overload
    def __call__(self, event: E, /) -> Any: ...
    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R: ...


class _TakesContext[E, **P, R](Protocol):
    @overload
    def __call__(self, event: E, context: Any, /) -> Any: ...
    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R: ...


type _Handler[E, R] = Callable[[E], R] | Callable[[E, Any], R]
"""For the signatures that mypy does not capture, such as some with unnamed parameters."""


class HandlerDecorator[E](Protocol):
    """Accepts a handler of these events, and keeps its signature."""

    @overload
    def __call__[**P, R](self, handler: _TakesContext[E, P, R], /) -> Callable[P, R]: ...
    @overload
    def __call__[**P, R](self, handler: _Takes[E, P, R], /) -> Callable[P, R]: ...
    @overload
    def __call__[R](self, handler: _Handler[E, R], /) -> Callable[..., R]: ...


class BatchDecorator[E](Protocol):
    """The same for a batch. `Base` admits a list of a base class, although lists are invariant."""

    @overload
    def __call__[**P, R](self, handler: _TakesContext[list[E], P, R], /) -> Callable[P, R]: ...
    @overload
    def __call__[**P, R](self, handler: _Takes[list[E], P, R], /) -> Callable[P, R]: ...
    @overload
    def __call__[Base, R](self, handler: _Handler[list[E | Base], R], /) -> Callable[..., R]: ...
