"""Let concurrent calls share one transaction."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

Request = TypeVar("Request")
Result = TypeVar("Result")


@dataclass(slots=True)
class _Group(Generic[Request, Result]):
    requests: list[Request]
    task: asyncio.Task[Sequence[Result]]
    cancellations: int = 0


class GroupCommit(Generic[Request, Result]):
    """Groups the calls that start together; a group never waits for an earlier one."""

    def __init__(self) -> None:
        self._open: dict[asyncio.AbstractEventLoop, _Group[Request, Result]] = {}

    async def submit(
        self, request: Request, write: Callable[[Sequence[Request]], Awaitable[Sequence[Result]]]
    ) -> Result:
        """Return this request's result of the first caller's `write`, or raise its error.

        A cancelled caller waits until the write has ended, so that its next call comes after it.
        """
        loop = asyncio.get_running_loop()

        async def collect_and_write() -> Sequence[Result]:
            await asyncio.sleep(0)
            return await write(self._open.pop(loop).requests)

        group = self._open.get(loop)
        if group is None or group.task.cancelling():
            group = self._open[loop] = _Group([], loop.create_task(collect_and_write()))
        index = len(group.requests)
        group.requests.append(request)
        try:
            return (await asyncio.shield(group.task))[index]
        except asyncio.CancelledError:
            group.cancellations += 1
            if group.cancellations == len(group.requests):
                group.task.cancel()
            await asyncio.wait((group.task,))
            raise
