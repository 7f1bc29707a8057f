"""Test an application on its real database, without its broker and without background work.

Puts are written to an inbox that no consumer has. So they commit and roll back as usual, no relay
sends them, and the other messages of a development database stay as they are.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Self
from unittest.mock import patch

from postroom.app import Postroom
from postroom.app.runner import IdleRunner
from postroom.app.wiring import installed, resources_of
from postroom.brokers.memory import MemoryBroker
from postroom.checks.sends import assert_declared
from postroom.codecs.unique import debounce_name
from postroom.connections.captures import captures
from postroom.consumer import Consumer
from postroom.consumer.derived import subscribes_to
from postroom.errors import SchemaMismatch, SettingsError, StoreError
from postroom.message import Entry, Message, State
from postroom.process.loops import for_handlers
from postroom.store import Addressed, Query, Store, inbox_route
from postroom.testing.assertions import PutAssertions, Record, snapshot
from postroom.testing.delivering import ImmediateConsumers, runnable
from postroom.testing.handler_check import Effects, HandlerCheck
from postroom.testing.kept_store import KeptStore

if TYPE_CHECKING:
    from postroom.testing.joined import JoinedConnection


_INBOX = "postroom-test"
_ROUTE = inbox_route(_INBOX)
_PAGE = 500
_MAX_ROUNDS = 100


class _Puts:
    """The `Capture` of a harness; its keys are message ids."""

    store: KeptStore
    """Like `verified`, it belongs to the outermost harness."""

    def __init__(self) -> None:
        self.verified: dict[str, object] = {}
        """By consumer: the `begin` that is known to commit."""
        self.events: dict[str, object] = {}
        self.routes: dict[str, set[str]] = {}
        self.webhooks: set[str] = set()
        self.debounce_starts: Counter[str | None] = Counter()
        """How often a debounced call has started, by `debounce_name`; its row stays scheduled."""
        self._salt = secrets.token_bytes(16)
        self.recording = False
        """False outside a test's block, where nothing would delete the rows."""

    def salt(self, message: Message, *, until_start: bool) -> bytes:
        if not until_start:
            return self._salt
        starts = self.debounce_starts[debounce_name(message.id, message.headers)]
        return self._salt + starts.to_bytes(8)

    def encoded(self, events: Sequence[object], messages: tuple[Message, ...]) -> None:
        for event, message in zip(events, messages, strict=True) if self.recording else ():
            if message.id not in self.events:  # a prepared message is passed again by its put
                self.events[message.id] = snapshot(event)

    def received(self, message: Message) -> None:
        self.encoded((message,), (message,))
        self.webhooks.add(message.id)

    def redirect(self, rows: list[Addressed]) -> list[Addressed]:
        if not self.recording:
            return []
        for row in rows:
            self.events.setdefault(row.message.id, row.message)  # queued before the harness began
            self.routes.setdefault(row.message.id, set()).add(row.route)
        return list({row.message.id: Addressed(_ROUTE, row.message) for row in rows}.values())

    def queries(self) -> Iterator[Query]:
        ids = list(self.routes)
        for start in range(0, len(ids), _PAGE):
            page = ids[start : start + _PAGE]
            yield Query(route=_ROUTE, ids=page, states=(State.READY, State.SCHEDULED))


class Harness(PutAssertions):
    """Lists the events that an application has committed, and hands them to its handlers.

        with Harness(app) as outbox:
            place_order("42")
            outbox.assert_put(OrderPlaced("42", 990))
            outbox.drain()

    Its messages wait in an inbox of their own, so a relay on the same database does not send them.
    """

    def __init__(self, app: Postroom, *, engine: object = None, eager: bool = False) -> None:
        """Change nothing yet. `engine` replaces the application's engine or session factory.

        With `eager`, each commit of a SQLAlchemy session or connection is followed by a `drain`.
        """
        if not isinstance(app, Postroom):
            raise SettingsError(
                f"Harness takes your Postroom object, not a {type(app).__name__}; with Flask, that "
                "is postroom.for_app(app)"
            )
        self.broker = MemoryBroker()
        """Replaces the application's brokers; `drain` adds to its list `published`."""
        self._app = app
        self._engine = engine
        self._is_eager = eager
        self._is_draining = False
        self._failed: set[str] = set()
        """The messages that only an explicit `drain` retries."""
        self._puts = _Puts()
        self._done: set[tuple[str, str | None]] = set()
        """Message ids, each with a consumer that has handled it, or None once it is published."""
        self._undo = ExitStack()
        self._joined: JoinedConnection | None = None

    def __enter__(self) -> Self:
        """Isolate the application, and create Postroom's tables if they are missing."""
        with ExitStack() as undo:
            self._puts.recording = True
            self._isolate(undo)
            database = resources_of(self._app).database
            if database is not None:
                undo.enter_context(database.reusing_connections())
            with ExitStack() as setup:
                if database is None or not database.keeps_connections:
                    for stack in (setup, undo):  # another fixture may then replace the database
                        stack.callback(self._puts.store.close)
                self._use_store(_migrate)
            if self._is_eager:
                from postroom.testing.commits import after_commits  # noqa: PLC0415 - SQLAlchemy

                undo.enter_context(after_commits(self._drain_after_commit))
            self._undo = undo.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        """Delete the block's messages, and restore the application."""
        with self._undo, suppress(StoreError):  # the test may have dropped its database
            self.clear()

    def _isolate(self, undo: ExitStack) -> None:
        """Replace the brokers and capture the puts until `undo` closes; it does not connect."""
        app = self._app
        original = app.store
        resources = resources_of(app).with_broker(self.broker)
        if self._engine is not None:
            other = Postroom.from_engine(self._engine, settings=app.settings, broker="memory:")
            resources = resources.with_database_of(resources_of(other))
        undo.enter_context(installed(app, resources, IdleRunner(resources)))
        # An outer harness may also capture the store that its `engine` replaced.
        outer = [key for key, puts in captures.items() if puts is captures.get(id(original))]
        stores = (id(original), id(app.store), *outer)
        if self._engine is None and isinstance(puts := captures.get(id(original)), _Puts):
            self._puts.store, self._puts.verified = puts.store, puts.verified
        else:
            self._puts.store = KeptStore(app.settings)
            undo.callback(self._puts.store.close)
            if resources.database is not None:
                undo.enter_context(resources.database.calling_at_dispose(self._puts.store.close))
        # Only its own entries are restored, because another application's harness may end later.
        for store in set(stores):
            if store in captures:
                undo.callback(captures.__setitem__, store, captures[store])
            else:
                undo.callback(captures.pop, store, None)
            captures[store] = self._puts
        if resources.database is not None:
            undo.enter_context(resources.database.on_any_loop())

    @contextmanager
    def joined(self, connection: object) -> Iterator[Self]:
        """Work in the transaction of this SQLAlchemy connection, which the test will roll back.

        During the block, the assertions read on it, and each handler runs in a savepoint of it.

        The assertions may include a put whose session is still open and has not committed.

        It covers `app.begin`, the application's session factory, and consumers whose `begin` is
        that of an engine or a `sessionmaker`.
        """
        from postroom.testing.joined import JoinedConnection  # noqa: PLC0415 - needs SQLAlchemy

        joined = JoinedConnection(self._app, connection, _ROUTE)
        # The rollback deletes the block's messages; another connection would wait for its locks.
        with joined.in_use(), patch.object(self, "_joined", joined), patch.dict(self._puts.routes):
            yield self

    def clear(self) -> None:
        """Delete the messages so far, such as those of a test's setup."""

        async def discard(store: Store) -> None:
            seqs = [entry.seq for entry in await self._entries(store)]
            await store.consumer_tables().delete_rows(seqs)

        if self._puts.routes and self._joined is None:
            self._use_store(discard)
        self._puts.routes.clear()
        self._done.clear()
        self.broker.published.clear()

    def assert_declared(self) -> None:
        """Assert that `sends` has the type, topic, class and key of each message for a broker."""
        __tracebackhide__ = True
        assert_declared(self._app.settings, self.messages)

    def drain(self, *, scheduled: bool = False) -> int:
        """Run the handlers of the committed events, and of those that they put; return the count.

        A handler's exception is raised, and the next `drain` retries it. With `scheduled`, messages
        are handled even if their `deliver_at` is in the future.
        """
        __tracebackhide__ = True
        if self._needs_await():
            raise SettingsError("drain() would block the application: await drain_async()")
        self._failed.clear()
        entries = self._read_entries()  # here, which saves the event loop two threads
        return _run_in_thread(self._on_app_loop(self._drain(entries, scheduled=scheduled)))

    async def drain_async(self, *, scheduled: bool = False) -> int:
        """Like `drain`; async handlers run on the lifespan's event loop, or else on this one."""
        __tracebackhide__ = True
        self._failed.clear()
        return await self._on_app_loop(self._drain(scheduled=scheduled))

    def _drain_after_commit(self, wait: Callable[[Awaitable[int]], int] | None) -> None:
        """`wait` awaits from within an async session's commit."""
        __tracebackhide__ = True
        handled = {message_id for message_id, _ in self._done} | self._failed
        if self._is_draining or self._puts.routes.keys() <= handled:
            return
        if wait is None:
            self._blocking(self._drain(scheduled=False))
        else:
            wait(self._on_app_loop(self._drain(scheduled=False)))

    def check_handler(
        self,
        consumer: Consumer,
        event: object,
        *,
        effects: Effects | None = None,
        allow: Iterable[str] = (),
    ) -> None:
        """Raise AssertionError if a retry, a failed commit or a duplicate repeats an effect.

        The arguments are those of `postroom.testing.handler_check.check_handler`.
        """
        __tracebackhide__ = True
        if self._needs_await():
            raise SettingsError("this would block the application: await check_handler_async()")
        HandlerCheck(self._bound(consumer), event, effects, allow).run_blocking(self._on_app_loop)

    async def check_handler_async(
        self,
        consumer: Consumer,
        event: object,
        *,
        effects: Effects | None = None,
        allow: Iterable[str] = (),
    ) -> None:
        """Like `check_handler`, on the event loop that `drain_async` uses."""
        __tracebackhide__ = True
        await HandlerCheck(self._bound(consumer), event, effects, allow).run(self._on_app_loop)

    def _bound(self, consumer: Consumer) -> Consumer:
        """Return the application's copy of the consumer, which Flask or `engine` may have made."""
        for bound in self._app.consumers:
            if bound.name == getattr(consumer, "name", None):
                return self._configured(bound)
        raise SettingsError("pass a consumer of this application: check_handler(billing, event)")

    def _configured(self, declared: Consumer) -> Consumer:
        consumer = declared.within(self._app.routes, limits=self._app.settings.limits)
        return consumer if self._joined is None else self._joined.adapt(consumer)

    async def _drain(self, entries: list[Entry] | None = None, *, scheduled: bool) -> int:
        __tracebackhide__ = True
        verified = self._puts.verified if self._joined is None else {}
        self._is_draining = True
        try:
            with closing(ImmediateConsumers(verified)) as consumers:
                return await self._drain_in_rounds(consumers, entries, scheduled=scheduled)
        finally:
            self._is_draining = False

    async def _drain_in_rounds(
        self, consumers: ImmediateConsumers, entries: list[Entry] | None, *, scheduled: bool
    ) -> int:
        __tracebackhide__ = True
        count, delivered = 0, set[str]()
        for _ in range(_MAX_ROUNDS):
            before, now = count, datetime.now(UTC)
            entries = self._joined_entries() if entries is None else entries
            if entries is None:
                entries = await self._with_store(self._entries)
            for entry in runnable(entries, now, self._failed):
                # A handler of this round may cancel a scheduled message.
                is_due = (entry.due_at or now) <= now or (scheduled and count == before)
                if is_due:
                    self._failed.add(entry.message.id)
                    count += await self._deliver(consumers, entry.message)
                    self._failed.discard(entry.message.id)
                    delivered.add(entry.message.id)
            if count == before or self._puts.routes.keys() <= delivered:
                return count
            entries = None
        raise AssertionError(f"handlers still put messages after {_MAX_ROUNDS} rounds")

    async def _deliver(self, consumers: ImmediateConsumers, message: Message) -> int:
        __tracebackhide__ = True
        app, places, count = self._app, self._puts.routes[message.id], 0
        brokers = {route.broker for route in app.routes if route.name in places}
        if brokers and (message.id, None) not in self._done:
            self._done.add((message.id, None))
            await self.broker.open()  # the end of a lifespan closes it
            await self.broker.publish([message], timeout=timedelta(seconds=1))
        for declared in app.consumers:
            consumer = consumers.configured(declared, self._configured)
            subscribes = consumer.broker in brokers and subscribes_to(consumer, message.topic)
            receives = subscribes or inbox_route(consumer.name) in places
            if receives and (message.id, consumer.name) not in self._done:
                self._puts.debounce_starts[debounce_name(message.id, message.headers)] += 1
                await consumers.handle(
                    consumer, message, inbox=message.id not in self._puts.webhooks
                )
                self._done.add((message.id, consumer.name))
                count += 1
        return count

    def _read(self) -> Sequence[Record]:
        entries = self._read_entries()
        return [Record(self._puts.events[entry.message.id], entry.message) for entry in entries]

    def _read_entries(self) -> list[Entry]:
        entries = self._joined_entries()
        return self._use_store(self._entries) if entries is None else entries

    def _summary(self) -> str:
        missing = len(self._puts.routes) - len(self._read())
        hint = (
            f"\n{missing} more were cancelled, not committed, or put into another database; if the "
            "test has its own engine, pass it as engine=, and if it rolls back, use joined()"
        )
        return super()._summary() + (hint if missing else "")

    def _joined_entries(self) -> list[Entry] | None:
        if self._joined is None:
            return None
        return [entry for entry in self._joined.entries() if entry.message.id in self._puts.routes]

    async def _entries(self, store: Store) -> list[Entry]:
        pages = [await store.find(query, limit=_PAGE) for query in self._puts.queries()]
        return sorted((entry for page in pages for entry in page), key=lambda entry: entry.seq)

    def _use_store[T](self, work: Callable[[Store], Awaitable[T]]) -> T:
        if resources_of(self._app).given_store is None:
            return self._puts.store.run(work)
        return self._blocking(self._with_store(work))

    async def _with_store[T](self, work: Callable[[Store], Awaitable[T]]) -> T:
        resources = resources_of(self._app)
        store = resources.given_store
        if store is None:
            return await asyncio.to_thread(self._puts.store.run, work)
        if resources.loop is not None:
            return await self._on_app_loop(asyncio.wait_for(work(store), None))
        await store.open()
        try:
            return await work(store)
        finally:
            await store.close()

    async def _on_app_loop[T](self, work: Coroutine[Any, Any, T]) -> T:
        __tracebackhide__ = True
        loop = resources_of(self._app).loop
        if loop is None or not loop.is_running() or self._is_on_app_loop():
            return await work
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, loop))

    def _needs_await(self) -> bool:
        return self._is_on_app_loop() or (self._joined is not None and self._joined.is_async)

    def _is_on_app_loop(self) -> bool:
        try:
            return asyncio.get_running_loop() is resources_of(self._app).loop
        except RuntimeError:
            return False

    def _blocking[T](self, work: Coroutine[Any, Any, T]) -> T:
        if resources_of(self._app).given_store is not None and self._is_on_app_loop():
            work.close()
            raise SettingsError(
                "the harness cannot read a store object that is open on this event loop: read "
                "after the `async with` block, or give the application a store URL"
            )
        return _run_in_thread(work)


async def _migrate(store: Store) -> None:
    with suppress(SchemaMismatch):  # the file of an SQLite database may be missing
        if not await store.pending_migrations():
            return
    await store.migrate()


def _run_in_thread[T](work: Coroutine[Any, Any, T]) -> T:
    """Leave the caller's event loop alone, whether it runs or not."""
    __tracebackhide__ = True

    def run() -> T:
        with asyncio.Runner(loop_factory=for_handlers()) as runner:
            return runner.run(work)

    with ThreadPoolExecutor(1, "postroom-test") as pool:
        return pool.submit(run).result()
