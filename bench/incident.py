"""The database of a long incident: dead letters and held messages among many sent rows."""

import asyncio
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from bench import fixtures
from bench.postgresql.database import PostgresqlDatabase
from bench.search import DAYS, PAYLOAD, PER_KEY

SENT_PER_DEAD = 40
RARE_TYPE = "order.refunded"
"""The type of the oldest order's messages, and of no others."""
ERRORS = (
    "PaymentDeclined: the card of order {number} was declined (request {uuid})",
    "HTTPStatusError: Server error '503 Service Unavailable' for url 'https://tax.example/{uuid}'",
    "LookupError: customer {uuid} does not exist",
    "asyncpg.exceptions.UniqueViolationError: duplicate key (invoice)=({number}) already exists",
    "TimeoutError: no answer to request {uuid} in 30.0 s",
    "ValueError: order 'order-{number}' has no shipping address",
    "msgspec.ValidationError: expected an integer in line {number} of message {uuid}",
    "OutOfStock: article-{number} is not in warehouse north",
    "PermissionError: tenant={uuid} may not create invoices",
    "the broker refused message {uuid}: it exceeds the limit of 1048576 bytes",
)
"""The last one is the relay's; the others are those of three consumers."""
CONSUMERS = ("billing", "shipping", "mail")
_FRAMES = "".join(
    f'\n  File "/srv/shop/{module}/{name}.py", line {17 * len(module + name)}, in {name}'
    f"\n    result = await self._{module}.{name}(order, attempt=context.attempt)"
    for module in ("billing", "payments", "customers", "transport")
    for name in ("handle", "charge_card", "load_account", "send_request")
)
_PERIOD = SENT_PER_DEAD + 1
_SECOND = 10**6


@dataclass(frozen=True, slots=True, kw_only=True)
class _Dialect:
    numbers: str
    """The numbers `n` from 0 to `{last}`."""
    hex: str
    """`{value}` as `{digits}` hexadecimal digits."""
    bytes: str


_SQLITE = _Dialect(
    numbers="(with recursive series (n) as (select 0 union all select n + 1 from series "
    "where n < {last}) select n from series)",
    hex="printf('%0{digits}x', {value})",
    bytes="cast({} as blob)",
)
_POSTGRESQL = _Dialect(
    numbers="generate_series(0, cast({last} as bigint)) as n",
    hex="lpad(to_hex({value}), {digits}, '0')",
    bytes="convert_to({}, 'UTF8')",
)


@dataclass(frozen=True, slots=True)
class Incident:
    """The rows of six days, numbered from 0: every 41st is dead.

    Four of five dead rows park their key, and one of ten has two messages held behind it.
    """

    sent: int
    end: int = field(default_factory=lambda: time.time_ns() // 1000)

    @property
    def dead(self) -> int:
        """The number of dead rows."""
        return self.sent // SENT_PER_DEAD

    @property
    def rows(self) -> int:
        """The number of sent and dead rows."""
        return self.sent + self.dead

    @staticmethod
    def id_of(number: int) -> str:
        """Return the id of a row."""
        return f"01950000-0000-7000-8000-{number:012x}"

    def number_at(self, micros: int) -> int:
        """Return the last row that was put before this time."""
        return (micros - 1 - self._start) // self._step

    def fill_sqlite(self, path: Path) -> None:
        """Create the database."""
        asyncio.run(fixtures.new_outbox(path, iter(())))
        with closing(sqlite3.connect(path, isolation_level=None)) as connection:
            connection.execute("pragma journal_mode = off")
            for statement in self._statements(_SQLITE):
                connection.execute(statement)
            connection.execute("pragma journal_mode = wal")

    async def fill_postgresql(self, database: PostgresqlDatabase) -> None:
        """Fill the empty tables."""
        tables = ", ".join(f"postroom_{name}" for name in ("outbox", "inbox", "audit"))
        await database.sql(*self._statements(_POSTGRESQL), f"vacuum analyze {tables}")
        await database.flush()

    @property
    def _start(self) -> int:
        return self.end - DAYS * 86_400 * _SECOND

    @property
    def _step(self) -> int:
        return (self.end - self._start) // self.rows

    def _statements(self, dialect: _Dialect) -> Iterator[str]:
        def insert(table: str, count: int, columns: dict[str, str]) -> str:
            numbers = dialect.numbers.format(last=count - 1)
            return (
                f"insert into postroom_{table} ({', '.join(columns)}) "  # noqa: S608
                f"select {', '.join(columns.values())} from {numbers}"
            )

        def message(number: str) -> dict[str, str]:
            digits = dialect.hex.format(value=number, digits=12)
            order = f"(({number}) / {PER_KEY})"
            return {
                "id": f"'01950000-0000-7000-8000-' || {digits}",
                "route": "'default'",
                "lane": "n % 64",
                "created_at": str(self.end),
                "key": f"'order-' || {order}",
                "type": f"case when {number} < {PER_KEY} then '{RARE_TYPE}' else '{topic}' end",
                "topic": f"'{topic}'",
                "content_type": "'application/json'",
                "headers": f"""'{{"traceparent":"00-4bf92f3577b34da6a3ce' || {digits} || """
                f"""'-00f067aa0ba902b7-01","correlation-id":"checkout-' || {order} || '"}}'""",
                "payload": dialect.bytes.format(_literal(PAYLOAD.decode())),
            }

        topic, at = fixtures.topic(), f"{self._start} + n * {self._step}"
        dead, nth = f"n % {_PERIOD} = {SENT_PER_DEAD}", f"(n / {_PERIOD})"
        history = {
            "route": f"case when {dead} then {_route(nth)} else 'default' end",
            "state": f"case when {dead} then 'dead' else 'sent' end",
            "blocks": f"{dead} and {nth} / 10 % 5 < 4",
            "attempts": f"case when {dead} then 5 else 0 end",
            "created_at": at,
            "settled_at": f"{at} + 2000",
            "error": f"case when {dead} then {_error(dialect, nth)} end",
        }
        yield insert("outbox", self.rows, message("n") | history)
        nth = "(n / 20 * 100 + n / 2 % 10)"
        held = {
            "route": _route(nth),
            "state": "'held'",
            "blocks": "true",
            "key": f"'order-' || (({nth} * {_PERIOD} + {SENT_PER_DEAD}) / {PER_KEY})",
        }
        yield insert("outbox", self.dead // 5, message(f"n + {self.rows}") | held)
        due = f"{self.end + 86_400 * _SECOND} + n * 7919 % 10007 * {60 * _SECOND}"
        scheduled = {"state": "'scheduled'", "due_at": due, "deliver_at": due}
        yield insert("outbox", self.dead // 5, message(f"n + {2 * self.rows}") | scheduled)
        marks = {
            "consumer": _choice("n", [_literal(name) for name in CONSUMERS]),
            "message_key": dialect.bytes.format(dialect.hex.format(value="n", digits=32)),
            "message_id": message("n")["id"],
            "handled_at": f"{self.end} - n * {self._step}",
        }
        yield insert("inbox", self.sent // 10, marks)
        records = {
            "at": f"{self._start} + n * {_SECOND}",
            "actor": "'web:alice'",
            "action": "'replay'",
            "detail": """'{"key": "order-' || n || '"}'""",
            "count": "1",
        }
        yield insert("audit", self.dead // 10, records)


def _route(nth: str) -> str:
    routes = [f"'inbox:{CONSUMERS[n % len(CONSUMERS)]}'" for n in range(len(ERRORS) - 1)]
    return _choice(nth, [*routes, "'default'"])


def _error(dialect: _Dialect, nth: str) -> str:
    """Return a first line with values that differ for each row, and 1 to 2 kB of traceback."""
    parts = ((2654435761, 8), (40503, 4), (3011, 3), (50021, 4), (10**12 + 39, 12))
    uuid = "{} || '-' || {} || '-4' || {} || '-' || {} || '-' || {}".format(
        *(dialect.hex.format(value=f"n * {one} % {16**size}", digits=size) for one, size in parts)
    )
    values = {"uuid": f"' || {uuid} || '", "number": f"' || (n / {PER_KEY}) || '"}
    line = _choice(nth, [_literal(one).format(**values) for one in ERRORS])
    frames = _literal(f"\nTraceback (most recent call last):{_FRAMES}")
    return f"{line} || substr({frames}, 1, cast(1000 + n % 1000 as integer))"


def _choice(number: str, values: list[str]) -> str:
    cases = " ".join(f"when {place} then {value}" for place, value in enumerate(values))
    return f"case {number} % {len(values)} {cases} end"


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
