"""The consumer's own writes and outage probes, in transactions from the user's `begin`."""

import asyncio
import time
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress

from postroom.connections import outage
from postroom.connections.outages import caused_by_server, read_only
from postroom.consumer.executor import HandlerTransaction, executor_for
from postroom.consumer.failures import inbox_error, reason_of
from postroom.consumer.options import ConsumerOptions
from postroom.errors import SettingsError, StoreUnavailable, printable
from postroom.inbox import Inbox
from postroom.message import Message
from postroom.statement import Statement
from postroom.store import Kept

_PROBE = Message(id="postroom-probe", type="postroom.probe", payload=b"")
_MAX_DISCARDS, _DISCARD_SECONDS = 32, 0.5
"""How many read-only connections one probe removes from the pool, and for how long."""
_TIMED_OUT = (
    "timed out waiting for the database of `begin`; check its URL, that it is running, and that "
    "the pool has a free connection"
)


class _RollBack(Exception):
    """Raised to roll back a successful probe."""


class ConsumerDatabase:
    """The database that a consumer's `begin` opens."""

    def __init__(self, options: ConsumerOptions) -> None:
        self._options = options
        self.executor = executor_for(options)
        self.inbox = Inbox(options.store, options.name)
        self.has_worked = False
        """Whether an inbox write has succeeded. Before that, most errors mean a wrong setup."""
        self.stopping = False
        """Once true, no further handlers are called; it may be set at any time."""

    async def write(self, statement: Statement) -> int:
        """Run a statement in its own transaction; return the number of affected rows."""
        return await self.executor.run(lambda transaction: transaction.joined.run(statement))

    async def write_each(self, statements: Iterable[Statement]) -> int:
        """Run statements in one transaction, stopping at the first that affects no row.

        Returns the number of statements that affected a row.
        """

        async def work(transaction: HandlerTransaction) -> int:
            done = 0
            for statement in statements:
                if not await transaction.joined.run(statement):
                    break
                done += 1
            return done

        return await self.executor.run(work)

    async def store_messages(self, rows: Sequence[Kept]) -> int:
        """Store messages in the inbox; return how many were new.

        An error other than an outage is caused by the messages: it recurred after a successful
        probe.
        """
        try:
            return await self.write(self._options.store.keep(rows))
        except Exception as error:
            await self.raise_if_outage(error)
        return await self.write(self._options.store.keep(rows))

    async def raise_if_outage(self, error: Exception) -> None:
        """Raise if a write's error means an outage, or if a probe fails after it."""
        if outage(error) is not None:
            raise error
        if (reason := await self.probe()) is not None:
            raise StoreUnavailable(reason) from error

    async def probe(self) -> str | None:
        """Return why the database cannot be used now, or None if it can.

        Until the database has worked once, a wrong schema or `begin` raises an error instead.
        """
        try:
            await self._probe_pool()
        except SettingsError:
            raise
        except Exception as error:
            if (reason := outage(error)) is not None:
                return printable(reason)
            if isinstance(error, TimeoutError):
                return _TIMED_OUT
            if caused_by_server(error):
                return reason_of(error)
            if self.has_worked:
                return inbox_error(self._options.name, error).reason
            raise inbox_error(self._options.name, error) from error
        self.has_worked = True
        return None

    async def with_timeout(self, check: Awaitable[str | None]) -> str | None:
        """Return the result of `check`, or a reason if the database does not respond in time."""
        try:
            # Shorter than the inbox relay's timeout, whose error could not name the cause.
            async with asyncio.timeout(self._options.lease.total_seconds() / 4):
                return await check
        except TimeoutError:
            return _TIMED_OUT

    async def _probe_pool(self) -> None:
        # After a failover the whole pool may be read-only, and each try discards one connection.
        deadline = time.monotonic() + _DISCARD_SECONDS
        for remaining in reversed(range(_MAX_DISCARDS)):
            try:
                with suppress(_RollBack):
                    await self.executor.run(self._write_and_roll_back)
                break
            except Exception as error:
                if not (read_only(error) and remaining and time.monotonic() < deadline):
                    raise

    async def _write_and_roll_back(self, transaction: HandlerTransaction) -> None:
        """Do the writes that every message needs."""
        await self.inbox.mark(transaction.joined, _PROBE.id)
        if self._options.mode == "store-first":
            await self.inbox.keep(transaction.joined, _PROBE)
        raise _RollBack
