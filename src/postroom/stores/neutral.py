"""Answer the parts of the store contract that have no meaning for some databases."""

# ruff: noqa: ARG002 - the signatures are those of `Store`

from __future__ import annotations  # so that `inspect.signature` needs no name for type checkers

from collections.abc import Collection, MutableMapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from postroom.diagnostics import Problem
from postroom.errors import SettingsError
from postroom.store import Addressed
from postroom.store.external import Published, ReplicationSource, ReplicationStatus, Unverified
from postroom.store.failover import OtherServerError, ServerRecord
from postroom.store.finding_work import NewRow, PendingWork, WaitResult
from postroom.store.lane import Lane
from postroom.store.statement import Statement

if TYPE_CHECKING:
    from postroom.store.lock_holders import LockHolders


class NeutralStore:
    """The base of all stores; each overrides what its database has."""

    name: str
    path: Path | None = None
    verify_external: bool | None = False
    last_wait = WaitResult.COMMIT

    def insert(self, messages: Sequence[Addressed]) -> Statement:
        """Return the statement that adds these rows, in this order."""
        raise NotImplementedError

    @property
    def url(self) -> str | None:
        """None: no other process can open it."""
        return None

    @property
    def location(self) -> object:
        """A value that is equal for stores of the same tables."""
        return self.url or id(self)

    def here(self) -> Statement | None:
        """Return None: no statement identifies the database without a query."""
        return None

    async def located(self) -> Statement | None:
        """Return the statement of `here`."""
        return self.here()

    def early_snapshot(self, *, batched: bool) -> Statement | None:
        """Return None: a handler that locks a row reads no older data."""
        return None

    async def server_problems(self) -> Sequence[Problem]:
        """Return none."""
        return ()

    async def older_processes(self) -> Sequence[str] | None:
        """Return None: no older release has used it."""
        return None

    def downgrade_script(self) -> str:
        """Raise SettingsError."""
        raise SettingsError(f"the store {self.name} has no way back to an older release")

    async def missing_grants(self, *, consumers: bool) -> Sequence[str]:
        """Return none: it has no accounts."""
        return ()

    async def lock_holders(self, *, within: timedelta) -> LockHolders:
        """Return none: the database does not name them."""
        from postroom.store.lock_holders import LockHolders  # noqa: PLC0415 - not for a put

        return LockHolders()

    async def is_read_only(self) -> bool:
        """Return False: only a write would tell."""
        return False

    def route_query(self, route: str) -> str:
        """Raise SettingsError."""
        raise SettingsError(f"joined() needs a SQL database, not the store {self.name}")

    # Without shared connections, or a poll of all routes

    def share(self, pools: MutableMapping[object, Any]) -> None:
        """Keep the store's own connections."""

    @property
    def watched(self) -> bool:
        """False: a relay must also poll."""
        return False

    async def new_rows(
        self, *, after: int, count: int, seqs: Collection[int]
    ) -> tuple[Sequence[NewRow], int]:
        """Return no rows, so that every route reads."""
        return (), 0

    async def pending_work(self, lanes: Sequence[Lane]) -> PendingWork:
        """Leave each route to its own reads and sweeps."""
        return PendingWork(0, needs_sweeps={lane.route for lane in lanes})

    # Without failovers

    async def server(self, *, max_age: float) -> str | None:
        """Return None: there is no server."""
        return None

    def on_server(self, server: str) -> Statement:
        """Raise OtherServerError."""
        raise OtherServerError(f"the store is not connected to {server}")

    def mark_on_server(self, mark: Statement, server: str) -> Statement | None:
        """Return None: `on_server` is a statement of its own."""
        return None

    async def record_server(
        self, consumer: str, server: str, *, previous: str | None, pause: bool
    ) -> str | None:
        """Raise OtherServerError."""
        raise OtherServerError(f"the store is not connected to {server}")

    async def server_records(self, *, consumer: str | None = None) -> Sequence[ServerRecord]:
        """Return none."""
        del consumer
        return ()

    # Without a connector

    def external_refusal(self, route: str) -> str | None:
        """Return the refusal."""
        return (
            f"route {route!r} is external, which needs PostgreSQL, but the store is "
            f"{self.name}: remove `external`, and run a relay"
        )

    def insert_external(self, messages: Sequence[Addressed], routes: Collection[str]) -> Statement:
        """Return the statement of `insert`."""
        return self.insert(messages)

    def limited_to(self, horizon: int | None) -> Self:
        """Return this store."""
        return self

    async def replication_source(self) -> ReplicationSource:
        """Raise SettingsError."""
        raise self._no_connector()

    async def replication_status(self) -> ReplicationStatus:
        """Raise SettingsError."""
        raise self._no_connector()

    async def last_external(self) -> int | None:
        """Raise SettingsError."""
        raise self._no_connector()

    def _no_connector(self) -> SettingsError:
        return SettingsError(
            f"Debezium needs a PostgreSQL store, not {self.name}: set `store` in postroom.toml, "
            "or POSTROOM_STORE"
        )

    async def has_publication(self) -> bool:
        """Return False."""
        return False

    async def has_external(self, *, before: datetime) -> bool:
        """Return False."""
        return False

    async def confirmed_horizon(self, *, actor: str, dry_run: bool) -> int | None:
        """Return None."""
        return None

    async def unverified(
        self,
        *,
        topic: str | None = None,
        first_seq: int = 0,
        last_seq: int | None = None,
        horizon: int | None = None,
        before: datetime | None = None,
        exclude: Collection[int] = (),
    ) -> Sequence[Unverified]:
        """Return none."""
        return ()

    async def published_seqs(self, topic: str, records: Sequence[Published]) -> Sequence[int]:
        """Return none."""
        return ()

    async def mark_verified(self, topic: str, records: Sequence[Published]) -> None:
        """Do nothing."""

    async def record_skip(self, *, actor: str) -> None:
        """Do nothing."""
