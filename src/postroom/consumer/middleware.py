"""Run the user's context managers around each handler call.

Unlike a `call_next` function, a context manager cannot skip or repeat the handler.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from functools import partial
from typing import Any

from postroom._internal.logs import sentry_scope, uses_sentry
from postroom.connections.at_once import at_once
from postroom.consumer.contexts import batch_context
from postroom.consumer.handler_functions import (
    BatchHandler,
    accepts,
    function_name,
    is_async,
    require_run,
)
from postroom.consumer.handlers import Handlers, Middleware
from postroom.consumer.registration import Handler
from postroom.errors import SettingsError

_FORM = "write a function that takes the context, and has one `yield` where the handler runs"


def as_middleware(function: Callable[..., Any]) -> Middleware:
    """Return a function from a context to a context manager; reject what cannot be one."""
    if inspect.iscoroutinefunction(function) or not accepts(function, 1):
        raise SettingsError(f"{function_name(function)} cannot be a middleware: {_FORM}")
    if inspect.isasyncgenfunction(function):
        return asynccontextmanager(function)
    return contextmanager(function) if inspect.isgeneratorfunction(function) else function


class MiddlewareStack:
    """The middleware of one running consumer, outermost first."""

    def __init__(self, consumer: str, handlers: Handlers) -> None:
        """Raise SettingsError for async middleware around sync handlers."""
        self._functions = (*handlers.app_middleware, *handlers.middleware)
        self._is_async = any(map(is_async, handlers.transactional()))
        for function in () if all(map(is_async, handlers)) else self._functions:
            if inspect.isasyncgenfunction(inspect.unwrap(function)):
                raise SettingsError(
                    f"middleware {function_name(function)} is async, but consumer {consumer} has "
                    "sync handlers, which run in threads: write it without `async`"
                )

    def around(self, handler: Handler, *, awaited: bool | None = None) -> Handler:
        """Return the handler inside the middleware; by default it is one with a transaction."""
        if not (self._functions or uses_sentry()):
            return handler
        awaited = self._is_async if awaited is None else awaited
        return partial(self._call_async if awaited else self._call, handler)

    def _call(self, handler: Handler, event: object, context: object) -> None:
        with _first_error() as record, ExitStack() as stack:
            for block in self._blocks(handler, context):
                stack.enter_context(block)
                stack.push(record)
            at_once(_keep_work_so_far(context))
            require_run(handler(event, context))

    async def _call_async(self, handler: Handler, event: object, context: object) -> None:
        with _first_error() as record:
            async with AsyncExitStack() as stack:
                for block in self._blocks(handler, context):
                    if hasattr(block, "__aenter__"):
                        await stack.enter_async_context(block)
                    else:
                        stack.enter_context(block)
                    stack.push(record)
                await _keep_work_so_far(context)
                require_run(await handler(event, context))

    def _blocks(self, handler: Handler, context: object) -> Iterator[Any]:
        if uses_sentry():
            yield sentry_scope()
        if isinstance(handler, BatchHandler):
            context = [context]
        if isinstance(context, list):
            context = batch_context(context)
        for function in self._functions:
            block = function(context)
            if not (hasattr(block, "__enter__") or hasattr(block, "__aenter__")):
                kind = type(block).__name__
                raise TypeError(f"middleware {function_name(function)} returned a {kind}: {_FORM}")
            yield block


async def _keep_work_so_far(context: Any) -> None:
    scope = (context[0] if isinstance(context, list) else context)._scope  # noqa: SLF001
    if scope.commits is not None:
        await scope.commits.keep_work_so_far()


@contextmanager
def _first_error() -> Iterator[Callable[..., None]]:
    """Yield an exit callback, and raise the first error that it saw if that was suppressed.

    Otherwise half of a handler's work would commit, and the message would count as handled.
    """
    errors: list[BaseException] = []

    def record(_kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is not None:
            errors.append(error)

    yield record
    if errors:
        raise errors[0]
