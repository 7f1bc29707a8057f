"""What the shared procedures need from a database: a `Dialect`, a `Transaction`, and queries.

A dialect's `queries.sql` must define these, and may override any in `stores/sql/queries.sql`:

- fragments: `now`, `blocks` (true for a blocking row), `where-states`, `where-ids`, `where-seqs`
- migrations: `tables` (true if the schema table exists), `alembic` (true if Alembic's does)
- leases: `renew`, `leave-lanes`, and for `change_many`: `new-lane`, `pass-lane`, `give-lane`
- operators: `record`, and for `change_many`: `unblock`
- search: `where-header_text`, `where-ranges`
- lists: `blockers-of-entry` (the blocking rows with the route and key of the outer query's row)
- reconcile: `marked-among`
- moving a consumer: `add-inbox-rows`, `add-version-rows`
- history: `handled-by`, and for `change_many`: `record-failure`, `trim-failures`
- retention: `prune-sent`, `prune-inbox`, `prune-starts`, `prune-versions`, `prune-failures`
- the caller's transaction, as `Writer` specifies: `cancel`, `move`, `mark`, `mark-behind`,
  `unmark`, `keep`, `start`, `advance`, `advance-by-one`, `passed`, `hurry`, `has-epoch`,
  `has-row`, `unblocked`

Unless it has a single writer, it also needs `lock-leases`, and `lock-lanes` for `change_many`.
`_statement` must bind `mark-many` and `mark-many-behind`, as queries of their own or row by row.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from postroom.message import State
from postroom.stores.sql.queries import Migration


class Batch(NamedTuple):
    """The result of one `prune-` query."""

    deleted: int
    found: int
    """The old rows that its search found, with those that another transaction then took."""
    last: int
    """A time at which the next search can start without missing a row."""


class Transaction(Protocol):
    """Runs the named queries of `queries.sql` in one open transaction.

    It binds `:now` to the store's time, and a list in the form that the dialect's queries expect.
    """

    @property
    def sql(self) -> Mapping[str, str]:
        """The queries by name."""
        ...

    @property
    def single_writer(self) -> bool:
        """Whether a write excludes all others; if not, `lock-leases` and `lock-lanes` are run."""
        ...

    async def rows(self, query: str, **values: object) -> Sequence[Any]:
        """Return the rows of the named query."""
        ...

    async def raw(self, query: str, **values: object) -> Sequence[Any]:
        """Return the rows of the named query; text may be bytes, and is never escaped."""
        ...

    async def value(self, query: str, **values: object) -> Any:
        """Return the first column of the first row of the named query, or None."""
        ...

    async def change(self, query: str, **values: object) -> int:
        """Run the named statement; return how many rows it affected."""
        ...

    async def change_many(self, query: str, rows: Sequence[Mapping[str, object]]) -> int:
        """Run the named statement for each set of values; return the total of affected rows.

        It may run once per set, or once with an array for each parameter.
        """
        ...

    async def insert(self, query: str, **values: object) -> int:
        """Run the named INSERT; return the generated key."""
        ...

    async def fetch(self, sql: str, values: Mapping[str, object]) -> Sequence[Any]:
        """Return the rows of a query given as SQL text."""
        ...

    async def script(self, sql: str) -> None:
        """Run several statements without parameters."""
        ...


type Procedure[T] = Callable[[Transaction], Awaitable[T]]
"""It may await only its transaction, and may be run again after a deadlock."""


class Match(NamedTuple):
    """An outbox row that an operator's action selected."""

    seq: int
    state: str
    blocks: bool
    route: str
    lane: int


class Dialect(Protocol):
    """Opens transactions, and implements the steps whose SQL has no common form.

    It raises the database's errors as `StoreError`. With `checked`, it first verifies the schema
    version, once per connection or pool.
    """

    @property
    def location(self) -> str:
        """The database's URL or path for error messages, without a password."""
        ...

    async def read[T](
        self, procedure: Procedure[T], *, admin: bool = False, checked: bool = True
    ) -> T:
        """Run the procedure without taking a write lock; with `admin`, it may take long."""
        ...

    async def write[T](self, procedure: Procedure[T], *, admin: bool = False) -> T:
        """Run the procedure and commit; with `admin`, it may take long and must be durable."""
        ...

    async def alter[T](self, procedure: Procedure[T]) -> T:
        """Run a procedure that changes the schema and commit; only one runs at a time."""
        ...

    async def build_index(self, migration: Migration) -> None:
        """Build the migration's index unless it exists, without blocking writes if possible."""
        ...

    async def reset_versions(self, tx: Transaction, seqs: Sequence[int]) -> None:
        """Lower the key versions of the handled messages among these rows; see `set_back`."""
        ...

    async def replay(self, tx: Transaction, matches: Sequence[Match]) -> int:
        """Make these rows ready, and delete their inbox rows and start counts; return how many.

        Blocking and waiting rows keep their seq, and the others get new ones in this order.
        """
        ...

    async def discard(
        self, tx: Transaction, matches: Sequence[Match], states: Sequence[State]
    ) -> int:
        """Delete these rows if still in `states`, and mark stored messages in their inbox."""
        ...

    async def delete_old(
        self, tx: Transaction, query: str, *, after: int, **values: object
    ) -> Batch:
        """Run a `prune-` query on the rows whose time is `after` or later."""
        ...
