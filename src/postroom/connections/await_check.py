"""Log an error for a write that was called without `await`; Python only issues a warning."""

import logging
import sys
from collections.abc import Callable, Coroutine
from functools import update_wrapper
from types import FunctionType, MethodType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])
_log = logging.getLogger("postroom.outbox")


def must_await(method: F) -> F:
    """Log the call site if a coroutine of this method is dropped before it starts."""
    return cast("F", _Method(method))


class _Call:
    __slots__ = ("site",)

    def __init__(self, name: str, file: str, line: int) -> None:
        self.site: tuple[str, str, int] | None = name, file, line

    def __del__(self) -> None:
        if self.site is not None:
            _log.error("%s() at %s:%d was never awaited and wrote nothing; add `await`", *self.site)


class _Method:
    """A proxy, so that `inspect` and `unittest.mock` still see a coroutine function."""

    __class__: Any = property(lambda _: FunctionType)

    def __init__(self, method: Callable[..., Coroutine[Any, Any, Any]]) -> None:
        self._method = method
        update_wrapper(self, method)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        name, caller = self._method.__qualname__, sys._getframe(1)  # noqa: SLF001
        if caller.f_globals.get("__name__") == "postroom.app":  # it only chooses the outbox
            caller = caller.f_back or caller
        coroutine = self._run(_Call(name, caller.f_code.co_filename, caller.f_lineno), args, kwargs)
        cast("Any", coroutine).__qualname__ = name
        return coroutine

    async def _run(self, call: _Call, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        call.site = None
        return await self._method(*args, **kwargs)
