"""`--jitter=SEED` slows some tasks' calls of stores and brokers, as a busy machine does.

A test that fails only with the option relies on an order of events that nothing guarantees.
"""

import asyncio
import functools
import inspect
import random
from time import sleep
from weakref import WeakKeyDictionary

import pytest

from postroom.brokers.sqlite.broker import EmbeddedBroker
from postroom.brokers.sqlite.subscription import EmbeddedDelivery
from postroom.connections.handlers.commit_guard import CommitGuard
from postroom.stores.mysql.store import MysqlStore
from postroom.stores.postgresql.store import PostgresqlStore
from postroom.stores.sqlite.store import SqliteStore

_CLASSES = (SqliteStore, PostgresqlStore, MysqlStore, EmbeddedBroker, EmbeddedDelivery)
_DELAY = 0.07
_DELAYS_IN_A_TEST = 25
_DELAYS_IN_A_TASK = 3
_SHARE_OF_SLOW_TASKS = 0.15


class Jitter:
    def __init__(self, seed):
        self.seed, self.random, self.left = seed, random.Random(), 0  # noqa: S311
        self.tasks = WeakKeyDictionary()
        for owner in {base for kind in _CLASSES for base in kind.__mro__}:
            for name, method in list(vars(owner).items()):
                if inspect.iscoroutinefunction(method) and not name.startswith("_"):
                    setattr(owner, name, self._slowed(method))
        CommitGuard.require = self._slowed(CommitGuard.require)  # between a handler and its commit

    def _slowed(self, method):
        @functools.wraps(method)
        async def slowed(*args, **kwargs):
            await self._delay()
            result = await method(*args, **kwargs)
            await self._delay()
            return result

        return slowed

    async def _delay(self, pause=asyncio.sleep):
        if self.left <= 0:
            return
        is_slow = self.random.random() < _SHARE_OF_SLOW_TASKS
        if asyncio._get_running_loop() is None:  # a sync handler's thread
            self.left -= is_slow
            sleep(_DELAY * is_slow)  # noqa: ASYNC251
        elif self.tasks.setdefault(task := asyncio.current_task(), _DELAYS_IN_A_TASK * is_slow):
            self.tasks[task] -= 1
            self.left -= 1
            await pause(_DELAY)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        self.random.seed(self.seed + item.nodeid)
        self.left = _DELAYS_IN_A_TEST
        try:
            return (yield)
        finally:
            self.left = 0
