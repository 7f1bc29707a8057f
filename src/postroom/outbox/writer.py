"""Write, cancel and move outbox rows in the caller's transaction, for every client library."""

import sys
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime

from postroom._internal.arguments import check_arguments
from postroom._internal.logs import get_logger
from postroom.codecs.unique import Unique
from postroom.codecs.validation import check_moment
from postroom.connections.captures import captures
from postroom.connections.tenants import tenant_check
from postroom.connections.transaction import JoinedTransaction
from postroom.errors import SettingsError
from postroom.message import SENSITIVE, Limits, Message
from postroom.message.derived_ids import (
    current_ids,
    is_derived,
)
from postroom.outbox.encoder import Encoder
from postroom.outbox.put import EncodedPut, hide_frames_if_sensitive
from postroom.policies.route import Routes
from postroom.store import Addressed, Writer
from postroom.store.statement import Statement

_log = get_logger("postroom.outbox")
_puts: dict[str | None, int] = defaultdict(int)
"""The puts of this process, by the name of their outbox."""
_REPEATED = "%s message %s is not written again: an earlier run of its handler has put it"
_ELSEWHERE = (
    "a message was put into a different database than the store's, %s, whose relays never see it: "
    "point the store (`store` in postroom.toml, or POSTROOM_STORE) at the connection's database"
)


def put_count(outbox: str | None) -> int:
    """Return a number that changes whenever this process may have written to this outbox."""
    # An outbox without a name may reach any tables through the search path.
    return sum(_puts.copy().values()) if outbox is None else _puts[outbox] + _puts[None]


class RowWriter:
    """With a synchronous connection, its coroutines never suspend."""

    def __init__(self, store: Writer, routes: Routes | None, limits: Limits | None) -> None:
        """Write to this store's outbox; the store need not be open."""
        routes, limits = routes or Routes(), limits or Limits()
        check_arguments(Encoder.__init__, SettingsError, store=store, routes=routes, limits=limits)
        self.store = store
        self.driver = store.name
        self.encoder = Encoder(store, routes, limits)
        self._tenant = tenant_check(store)
        self._is_place_checked = False
        self._fan_out_places = sorted(
            {place for route in routes if len(route.places) > 1 for place in route.places}
        )
        self.note_write: Callable[[object, Sequence[Message]], None] = lambda *_: None
        if "sqlalchemy.orm" in sys.modules:
            # Now, because its listeners must see the commit before the first put.
            with suppress(ImportError):  # an old SQLAlchemy, which only other code uses
                from postroom.connections.sqlalchemy.late_puts import note_write  # noqa: PLC0415

                self.note_write = note_write

    async def write(self, joined: JoinedTransaction, put: EncodedPut) -> bool:
        """Write all rows of the put or none; return False for a duplicate of a unique put."""
        messages, unique = put.messages, put.unique
        try:
            rows = self._rows(messages)
            if current_ids.get() is not None:
                await self._drop_repeats(joined, rows)
            if rows and unique is not None:
                from postroom.outbox import claims  # noqa: PLC0415 - only for unique puts

                if not await claims.write(joined, self.store, rows[0], unique, self._insert(rows)):
                    return False
            elif rows:
                await joined.run(self._insert(rows))
            if not self._is_place_checked:
                # After the insert, whose own error is more informative.
                await self._warn_if_elsewhere(joined)
            if self._tenant is not None:
                self._tenant.check(joined.connection)
        except BaseException as error:
            hide_frames_if_sensitive(error, messages, {})
            raise
        return True

    async def claim(self, joined: JoinedTransaction, message: Message, unique: Unique) -> bool:
        """Take only the claim; the caller must then write the message, or not commit."""
        from postroom.outbox import claims  # noqa: PLC0415 - only for unique puts

        if not self._rows((message,)):  # a harness outside a test
            return True
        return await claims.take(joined, self.store, message, unique)

    async def cancel(self, joined: JoinedTransaction, message_ids: tuple[str, ...]) -> int:
        """Delete the messages that are not due yet, and their claims; return their number."""
        count = 0
        for ids in await self._not_due(joined, message_ids):
            for statement in self.store.free_claims(ids):
                if not await joined.run(statement):
                    break
            count += min(await joined.run(self.store.cancel(ids)), len(ids))
        return count

    async def move(
        self, joined: JoinedTransaction, message_ids: tuple[str, ...], deliver_at: datetime
    ) -> int:
        """Reschedule the messages that are not due yet; return their number."""
        check_moment("deliver_at", deliver_at)
        count = 0
        for ids in await self._not_due(joined, message_ids):
            count += min(await joined.run(self.store.move(ids, deliver_at)), len(ids))
        return count

    async def _not_due(
        self, joined: JoinedTransaction, message_ids: tuple[str, ...]
    ) -> list[tuple[str, ...]]:
        """Return the distinct ids, grouped into the statements that cancel or move them.

        A message has one row per destination, and a statement reports only its row count. So with
        several destinations, each id needs its own statement to be counted once. Those rows become
        ready separately, so only the time tells that no destination has the message yet.
        """
        for one in message_ids:
            if not isinstance(one, str):
                raise TypeError(
                    f"a message id must be a string, not a {type(one).__name__}: pass "
                    "`message.id`, or unpack a list with `*ids`"
                )
        ids = tuple(dict.fromkeys(message_ids))
        if not (places := self._fan_out_places):
            return [ids]
        return [(one,) for one in ids if not await joined.run(self.store.overdue(one, places))]

    def _rows(self, messages: tuple[Message, ...]) -> list[Addressed]:
        """Return a row for each destination of each message."""
        rows = []
        for message in messages:
            for place in self.encoder.destination_of(message.type).places:
                rows.append(Addressed(place, message))  # noqa: PERF401 - faster for one row
        if captures and (capture := captures.get(id(self.store))):
            return capture.redirect(rows)
        return rows

    async def _drop_repeats(self, joined: JoinedTransaction, rows: list[Addressed]) -> None:
        """Remove the rows with derived ids that the outbox has already, and would refuse."""
        if self.driver == "mysql":
            return  # the lookup would start the handler's snapshot, so the insert drops a repeat
        for row in [row for row in rows if is_derived(row.message.id)]:
            if await joined.run(self.store.has_row(row.route, row.message.id)):
                rows.remove(row)
                _log.warning(_REPEATED, row.message.type, row.message.id)

    async def _warn_if_elsewhere(self, joined: JoinedTransaction) -> None:
        """Check once whether the messages went to a database that no relay of the store reads."""
        store, self._is_place_checked = self.store, True
        # The `engine` of a harness may replace the database.
        if id(store) not in captures and (here := store.here()) and await joined.run(here) == 0:
            _log.warning(_ELSEWHERE, store.path)

    def _insert(self, rows: list[Addressed]) -> Statement:
        """Return the statement that writes the rows."""
        _puts[None if self._tenant is None else self._tenant.name] += 1
        external = self.encoder.external
        if external and any(row.route in external for row in rows):
            statement = self.store.insert_external(rows, external)
        else:
            statement = self.store.insert(rows)
        for row in rows:
            if SENSITIVE in row.message.headers:
                return replace(statement, sensitive=True)
        return statement
