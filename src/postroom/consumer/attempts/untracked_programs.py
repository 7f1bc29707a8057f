"""Find the programs that a handler has started outside the threads that Postroom tracks.

Other calls may use such a program, so it is the handler's only while the handler holds it in a
local variable and no module holds it in a global one.
"""

import asyncio
import sys
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from subprocess import Popen
from types import FrameType
from typing import Any

from postroom._internal.logs import warn_once
from postroom.consumer.scope import ContextScope
from postroom.process.frames import coroutine_frames, thread_frames
from postroom.process.handler_work import children_of_thread, is_of_multiprocessing, work_of

_PROGRAM_TYPES = (Popen, asyncio.subprocess.Process)
_MAX_ITEMS = 100
_SHARED = "its program keeps running, because a global variable holds it and other calls may use it"
_SHARED_FIX = "kill it in a `finally` block, or start a shared program in a `worker_lifespan`"

Programs = dict[int, int | None]
"""By process id: the thread that may be waiting for the program."""


def held_programs(scope: ContextScope, threads: set[int]) -> Programs:
    """Return the programs that were started in the handler's context, and that it still holds."""
    started = work_of(scope.await_check).untracked_children()
    if not started:
        return {}
    held: Programs = {}
    tasks = [starter.task() for starter in started.values() if starter.task]
    for task in (scope.runner, *tasks):
        held |= dict.fromkeys(_programs_in(coroutine_frames(task)))
    for thread in threads | {starter.thread for starter in started.values() if starter.thread}:
        held |= dict.fromkeys(_programs_in(thread_frames(thread)), thread)
    return _without_shared({pid: held[pid] for pid in held if pid in started})


def programs_of_own_pools(threads: set[int]) -> Programs:
    """Return the programs of each pool whose `with` block a thread is leaving; start no more."""
    programs: Programs = {}
    for frame in (frame for thread in threads for frame in thread_frames(thread)):
        if frame.f_code is not ThreadPoolExecutor.shutdown.__code__:
            continue
        pool = frame.f_locals["self"]
        of_pool: Programs = {}
        for worker in tuple(getattr(pool, "_threads", ())):
            of_pool |= dict.fromkeys(children_of_thread(worker.native_id), worker.ident)
        if of_pool := _without_shared(of_pool):
            pool.shutdown(wait=False, cancel_futures=True)
            programs |= of_pool
    return programs


def _without_shared(programs: Programs) -> Programs:
    shared: set[int] = set()
    for module in list(sys.modules.values()) if programs else ():
        # Unlike `vars`, this does not load a lazy module.
        if issubclass(type(module), type(sys)):
            shared |= _pids(list(object.__getattribute__(module, "__dict__").values()))
    if not shared.isdisjoint(programs):
        warn_once("a stopped handler", _SHARED, _SHARED_FIX)
    own = [pid for pid in programs if pid not in shared and not is_of_multiprocessing(pid)]
    return {pid: programs[pid] for pid in own}


def _programs_in(frames: list[FrameType]) -> set[int]:
    """Return the ids of the programs in the frames' variables, also in lists and tuples."""
    values: list[Any] = []
    for frame in frames:
        for value in list(frame.f_locals.values()):
            values += value[:_MAX_ITEMS] if type(value) in (list, tuple) else [value]
    return _pids(values)


def _pids(values: Iterable[Any]) -> set[int]:
    # `isinstance` would evaluate a lazy object. A `Popen` that is starting has no id yet.
    programs = (value for value in values if issubclass(type(value), _PROGRAM_TYPES))
    return {getattr(program, "pid", 0) for program in programs}
