"""Send each store method, begin, statement and commit through the injector.

Transactions run one at a time, because a wait for a real lock would stop the only thread.
"""

import asyncio
import inspect
from collections import defaultdict
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

from sqlalchemy.util import await_only

from postroom.connections import clients
from postroom.connections.at_once import Awaited
from postroom.errors import StoreError, StoreUnavailable
from postroom.store import Query
from postroom.store.finding_work import WaitResult
from tests.sweep.backends import Memory
from tests.sweep.faults import POOL, process
from tests.sweep.loop import ProcessLock

# The store contract reports a deadlock as an outage.
_STORE_ERRORS = {
    "outage": partial(StoreUnavailable, "injected outage"),
    "timeout": partial(StoreUnavailable, "injected timeout"),
    "refusal": partial(StoreError, "injected refusal"),
}
_READS = {
    "read",
    "find",
    "now",
    "inboxes",
    "located",
    "started",
    "handled",
    "count_marked",
    "server",
    "schedules",
    "workers",
    "consumers",
    "new_rows",
    "pending_work",
    "pruned",
    "gaps",
}
_WAKING = {"replay", "give", "leave", "advance_schedule"}


def _identity(statement):
    return id(statement.rows or statement)  # on PostgreSQL, a mark is copied with other SQL


class FaultyDatabase:
    def __init__(self, backend, store, injector, *, is_async):
        self.begin = self.transaction if is_async else self._sync_transaction
        self._backend = backend
        self._store = store
        self._injector = injector
        self._is_async = is_async
        self.lock = ProcessLock()
        self.transactions = 0
        """How many have begun."""
        self.after_call = defaultdict(list)
        """By store method: each gets its result and arguments, even if the reply is then lost."""
        self.on_statement = lambda _is_first: None
        self.on_audit = lambda _detail: None
        self.on_renewal_end = lambda _relay: None
        self.around_commit = nullcontext
        self._open_blocks = {}
        """By process: the context manager of its open transaction."""
        self._connection = None
        """That of the latest transaction."""
        self._waiters = []
        self._subjects = {}
        """The first message id of each statement, and the statement, to keep its `id` in use."""
        self._statements = []
        """The names and subjects of the open transaction's statements."""

    def store(self, view=None):
        """Return the store, or a view of it, as one process sees it."""
        store = view or self._store
        members = {}
        for name in dir(store):
            if not name.startswith("_"):
                member = getattr(store, name)
                is_io = inspect.iscoroutinefunction(member)
                members[name] = partial(self._call_store, store, name) if is_io else member
        for name in ("mark", "start", "keep"):
            members[name] = partial(self._build, name)
        if "limited_to" in members:
            members["limited_to"] = lambda horizon: self.store(store.limited_to(horizon))
        self._waiters.append(committed := asyncio.Event())
        members["open"] = members["close"] = partial(asyncio.sleep, 0)
        proxy = SimpleNamespace(**members)
        proxy.wait = partial(self._wait, proxy, committed)
        return proxy

    async def has_inbox_row(self, consumer, message_id):
        """Look at once, without a fault or a wait for the open transaction."""
        return consumer in await self._backend.perform(self._store.handled(message_id))

    async def has_row(self, route, message_id):
        """Likewise, in the outbox."""
        query = Query(route=route, ids=[message_id])
        return bool(await self._backend.perform(self._store.find(query, limit=1)))

    async def disconnect(self, name):
        """Roll back the transaction of a killed process."""
        await self._roll_back(name, ConnectionResetError())
        self.lock.release(name)

    async def _roll_back(self, name, error):
        if (block := self._open_blocks.pop(name, None)) is not None:
            await self._perform(block.__aexit__(type(error), error, error.__traceback__))

    def _build(self, name, *args, **options):
        statement = getattr(self._store, name)(*args, **options)
        subject = args[0][0].message.id if name == "keep" else args[1]
        self._subjects[_identity(statement)] = subject if len(subject) <= 2 else "probe", statement
        return statement

    async def _call_store(self, store, name, *args, **options):
        async def work():
            has_transaction = name == "redeliver" or not isinstance(self._backend, Memory)
            async with self.lock if has_transaction else nullcontext():
                result = await self._backend.perform(getattr(store, name)(*args, **options))
            for observe in self.after_call[name]:
                observe(result, *args)
            if name == "record":
                self.on_audit(options["detail"])
            if name in _WAKING and result != 0:
                self._wake()
            return result

        rows = args[1] if name in {"settle", "hold"} else ()
        subject = "+".join(getattr(row, "entry", row).message.id for row in rows)
        call = self._injector.call(
            f"store.{name}", work, _STORE_ERRORS, subject=subject, lasting_effect=name not in _READS
        )
        try:
            return await call
        finally:
            if name == "lease":
                self.on_renewal_end(*args)

    async def _wait(self, proxy, committed, timeout):
        async def work():
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout.total_seconds()):
                    await committed.wait()
            # The wait of these stores reports every end as a commit.
            is_commit = committed.is_set() or proxy.name in {"sqlite", "memory"}
            proxy.last_wait = WaitResult.COMMIT if is_commit else WaitResult.TIMEOUT
            committed.clear()

        await self._injector.call("store.wait", work, _STORE_ERRORS, lasting_effect=False)

    def _wake(self):
        for committed in self._waiters:
            committed.set()

    def _perform(self, work):
        return self._backend.perform(work) if self._is_async else work

    @asynccontextmanager
    async def transaction(self):
        backend, call = self._backend, self._injector.call

        async def enter():
            block = backend.begin_async() if self._is_async else Awaited(backend.begin())
            self._open_blocks[process.get()] = block
            self.transactions += 1
            self._connection = await self._perform(block.__aenter__())
            return self._connection

        async def commit():
            block = self._open_blocks.pop(process.get())
            async with self.around_commit():
                await self._perform(block.__aexit__(None, None, None))
            if process.get() is None or any(name == "keep" for name, _ in self._statements):
                self._wake()

        await self._injector.reach(POOL, "after")
        async with self.lock:
            previous, self._statements = self._subject(), []
            try:
                yield await call(
                    "begin", enter, backend.errors, subject=previous, lasting_effect=False
                )
                await call("commit", commit, backend.errors, subject=self._subject())
            except BaseException as error:
                await self._roll_back(process.get(), error)
                raise

    @contextmanager
    def _sync_transaction(self):
        block = self.transaction()
        connection = await_only(block.__aenter__())
        try:
            yield connection
        except BaseException as error:
            await_only(block.__aexit__(type(error), error, error.__traceback__))
            raise
        await_only(block.__aexit__(None, None, None))

    def _subject(self):
        return "-".join(self._statements[0]) if self._statements else ""

    async def _run(self, client, connection, statement):
        name = statement.name or statement.sql.split()[0].lower()
        self._statements.append((name, self._subjects.get(_identity(statement), [""])[0]))

        def work():
            self.on_statement(len(self._statements) == 1)
            return self._perform(client.run(connection, statement))

        return await self._injector.call(
            f"sql.{name}",
            work,
            self._backend.errors,
            subject=self._subject(),
            lasting_effect=False,
        )


@contextmanager
def intercepting(*databases):
    """Intercept the statements that Postroom runs on any connection."""
    original = clients._client

    def database_of(connection):
        return next((other for other in databases if other._connection is connection), databases[0])

    def wrapped(cls):
        client = original(cls)
        awaited = client.awaited() if isinstance(client, clients.SyncClient) else client

        def run(connection, statement):
            return database_of(connection)._run(awaited, connection, statement)

        def require(connection):
            return database_of(connection)._perform(awaited.require(connection))

        if databases[0]._is_async:
            return awaited._replace(run=run, require=require)
        return client._replace(run=lambda *args: await_only(run(*args)))

    for cached in (clients.sync_client, clients.async_client):
        cached.cache_clear()
    with patch.object(clients, "_client", wrapped):
        yield
