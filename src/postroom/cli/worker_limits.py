"""Replace a worker process after a number of messages, or above a size in memory."""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Self

from postroom import events
from postroom._internal.logs import get_logger, warn_once
from postroom._internal.user_input import size
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.worker_process import Launcher, Parent
from postroom.consumer.attempts.running import should_postpone_replacement
from postroom.process.replacement import request_replacement

_LOG = get_logger("postroom")
_ATTEMPT_ENDS = (events.Committed, events.HandlerFailed, events.DeadLettered)
_MEASURE_DELAY = 0.1
"""Seconds from the end of an attempt to the measurement, in which its memory is freed."""
_MIB = 2**20


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerLimits:
    """The values of `--max-messages`, and of `--max-memory` in bytes."""

    messages: int | None = None
    memory: int | None = None

    @classmethod
    def parse(cls, messages: int | None, memory: str | None, *, until_empty: bool) -> Self:
        """Check the options."""
        try:
            limits = cls(messages=messages, memory=None if memory is None else size(memory))
        except ValueError as error:
            raise InvalidUsage(f"--max-memory: {error}") from error
        if limits.memory is not None and limits.memory < _MIB:
            raise InvalidUsage(f"--max-memory: {memory} is too small", fix="add a unit: 500MiB")
        if limits.option and until_empty:
            raise InvalidUsage(f"{limits.option} and --until-empty exclude each other")
        return limits

    @property
    def option(self) -> str | None:
        """The name of an option that is set."""
        if self.messages is not None:
            return "--max-messages"
        return None if self.memory is None else "--max-memory"

    def launcher(self) -> Launcher | None:
        """Return what starts the replacements; None without a limit, or where none can be."""
        if self.option is not None:
            with suppress(InvalidUsage):
                return Launcher.repeating(self.option)
        return None

    def observers(self, parent: Parent | None = None) -> list[events.Observer]:
        """Return the observer that enforces the limits, if any; call it on the event loop."""
        return [] if self.option is None else [_LimitWatch(self, parent)]


class _LimitWatch:
    """Checks only after attempts, so that each process makes progress whatever its limits."""

    def __init__(self, limits: WorkerLimits, parent: Parent | None) -> None:
        self._limits = limits
        self._parent = parent
        self._loop = asyncio.get_running_loop()
        self._attempts = 0
        self._is_replacing = False
        self._will_measure = False
        if limits.memory is not None and (used := resident_bytes()) > limits.memory:
            _LOG.warning(
                "--max-memory is below the %d MiB that this process needs at its start, so each "
                "message replaces it",
                used // _MIB,
            )

    def __call__(self, event: events.Event) -> None:
        self._tally(event, 1)

    def _ignores(self, kind: type[events.Event]) -> bool:
        """See `Observers.emit`."""
        return kind not in _ATTEMPT_ENDS

    def _tally(self, _first: events.Event, count: int) -> bool:
        """See `Observers.emit_each`."""
        self._attempts += count
        limit = self._limits.messages
        if limit is not None and self._attempts >= limit:
            self._replace(f"it has reached --max-messages {limit}")
        elif self._limits.memory is not None and not self._will_measure:
            self._will_measure = True
            loop = self._loop
            loop.call_soon_threadsafe(
                loop.call_later, _MEASURE_DELAY, self._measure, self._limits.memory
            )
        return True

    def _measure(self, limit: int) -> None:
        self._will_measure = False
        used = resident_bytes()
        if used > limit:
            reason = f"it uses {used // _MIB} MiB, and --max-memory is {limit // _MIB} MiB"
            self._replace(reason)

    def _replace(self, reason: str) -> None:
        if self._parent is not None and self._parent.is_full:  # nobody would take work
            warn_once(
                "this worker",
                "it is past its limit, but continues until one of its predecessors has exited",
                "cancel their long calls, which `postroom status` lists, and set `time_limit`",
            )
        elif not self._is_replacing:
            self._is_replacing = True
            self._replace_when_free(reason, time.monotonic())

    def _replace_when_free(self, reason: str, since: float) -> None:
        if should_postpone_replacement(since):
            again = partial(self._replace_when_free, reason, since)
            self._loop.call_soon_threadsafe(self._loop.call_later, _MEASURE_DELAY, again)
        else:
            request_replacement(reason, urgent=False)


def resident_bytes() -> int:
    """Return the resident size of this process."""
    import psutil  # noqa: PLC0415 - slow to import

    return psutil.Process().memory_info().rss
