"""Call the application's functions, which may be sync or async."""

from collections.abc import Callable
from inspect import isawaitable, iscoroutinefunction

from starlette.concurrency import run_in_threadpool


async def call_hook(hook: Callable[..., object], *arguments: object) -> object:
    """Return the result; a sync function runs in a thread, because it may block."""
    is_async = iscoroutinefunction(hook)
    result = hook(*arguments) if is_async else await run_in_threadpool(hook, *arguments)
    return await result if isawaitable(result) else result
