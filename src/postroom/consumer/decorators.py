"""The types of the decorators that `on` and `on_batch` return, for type checkers."""

from collections.abc import Callable
from typing import Any, ParamSpec, Protocol, TypedDict, TypeVar, overload

from postroom._internal.durations import Duration

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
E_co = TypeVar("E_co", covariant=True)
E_contra = TypeVar("E_contra", contravariant=True)
Base = TypeVar("Base")


class BatchOptions(TypedDict, total=False):
    """The options of `on_batch` that do not change the event's type."""

    topic: str | None
    timeout: Duration | None
    time_limit: Duration | None
    inbox: bool


class HandlerOptions(BatchOptions, total=False):
    """The same for `on`."""

    transaction: bool


class _Takes(Protocol[E_contra, P, R_co]):
    """A function must match both overloads: one checks its event, one captures its signature."""

    @overload
    def __call__(self, event: E_contra, /) -> Any: ...
    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...


class _TakesContext(Protocol[E_contra, P, R_co]):
    @overload
    def __call__(self, event: E_contra, context: Any, /) -> Any: ...
    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...


_Handler = Callable[[E_contra], R] | Callable[[E_contra, Any], R]
"""For the signatures that mypy does not capture, such as some with unnamed parameters."""


class HandlerDecorator(Protocol[E_co]):
    """Accepts a handler of these events, and keeps its signature."""

    @overload
    def __call__(self, handler: _TakesContext[E_co, P, R], /) -> Callable[P, R]: ...
    @overload
    def __call__(self, handler: _Takes[E_co, P, R], /) -> Callable[P, R]: ...
    @overload
    def __call__(self, handler: _Handler[E_co, R], /) -> Callable[..., R]: ...


class BatchDecorator(Protocol[E_co]):
    """The same for a batch. `Base` admits a list of a base class, although lists are invariant."""

    @overload
    def __call__(self, handler: _TakesContext[list[E_co], P, R], /) -> Callable[P, R]: ...
    @overload
    def __call__(self, handler: _Takes[list[E_co], P, R], /) -> Callable[P, R]: ...
    @overload
    def __call__(self, handler: _Handler[list[E_co | Base], R], /) -> Callable[..., R]: ...
