"""Store calls of tasks and of their failure hooks, in every state.

The tests of old recordings rely on these tasks and calls: add some, but keep the existing ones.
"""

import enum
from collections import Counter
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Literal
from uuid import UUID

from postroom import RetryAfter, RetryPolicy, State
from tests.compat import data
from tests.compat.data import HOUR, START
from tests.support.waiting import until

ERROR = "RuntimeError: ausverkauft"
"""What a hook is told: the first line of the last error."""
SECRET = "s3cret-token"  # noqa: S105
RETRY_AT = START + HOUR
DELIVER_AT = START + 2 * HOUR


class Currency(enum.Enum):
    EURO = "EUR"


@dataclass
class Line:
    article: str
    price: Decimal


INVOICE = {
    "number": 2**53 + 1,
    "customer": UUID(int=1),
    "city": 'Köln "注文" 📦',
    "total": Decimal("9.90"),
    "rate": 0.19,
    "is_paid": False,
    "currency": Currency.EURO,
    "issued_at": START.astimezone(timezone(2 * HOUR)),
    "due_on": date(2025, 2, 1),
    "opens_at": time(9, 30),
    "term": timedelta(days=30, seconds=1),
    "signature": b"\x00\xff",
    "lines": [Line("Tee", Decimal("4.95"))],
    "taxes": {19: Decimal("1.58")},
    "period": (2025, "Q1"),
    "tags": {"export"},
    "medium": "paper",
    "note": None,
    "extra": {"any": [1, None]},
}


class Shop:
    """Declares the tasks. Each call and hook that succeeds appends its arguments to `calls`."""

    def __init__(self, database, *, is_broken=False):
        self.calls = []
        self.is_broken = is_broken
        self.app = database.application()
        options = {"begin": database.begin, "broker": None, "poll": 0.05}
        self.tasks = self.app.consumer("tasks", **options)
        self.mail = self.app.consumer("mail", **options)
        self._declare_shipping()
        self._declare_password_reset()
        self._declare_invoice()

    def _act(self, behavior):
        if self.is_broken and behavior == "waits":
            raise RetryAfter(RETRY_AT - START, count_attempt=False)
        if self.is_broken and behavior == "dies":
            raise RuntimeError("ausverkauft\nsecond line")

    def _declare_shipping(self):
        @self.app.task(key="order_id", retry=RetryPolicy(max_attempts=1))
        def ship(context, order_id: int, call: str = "works", *, hook: str = "waits"):
            self._act(call)
            self.calls.append(("ship", context.message.key, order_id, call, hook))

        @ship.on_failure
        def cancel_order(context, error, order_id, call, hook):
            self._act(hook)
            self.calls.append(("cancel_order", context.message.key, error, order_id, call, hook))

        @self.app.task(key="city")
        def pack(context, step: int, city: str = "Zürich", call: str = "works"):
            self._act(call)
            self.calls.append(("pack", context.message.key, step, city, call))

        @self.app.task
        def remind(context):
            self.calls.append(("remind", context.message.key, context.message.headers["note"]))

        self.ship = ship
        self.pack = pack
        self.remind = remind

    def _declare_password_reset(self):
        @self.app.task(sensitive=True, transaction=False, retry=RetryPolicy(max_attempts=1))
        def reset_password(token: str):
            self._act("dies")
            self.calls.append(("reset_password", token))

        @reset_password.on_failure
        def revoke(_error, token):
            self._act("dies")
            self.calls.append(("revoke", token))

        self.reset_password = reset_password

    def _declare_invoice(self):
        @self.app.task(name="send-invoice", consumer=self.mail, transaction=False)
        def send_invoice(  # noqa: PLR0913 - one for each type
            *,
            number: int,
            customer: UUID,
            city: str,
            total: Decimal,
            rate: float,
            is_paid: bool,
            currency: Currency,
            issued_at: datetime,
            due_on: date,
            opens_at: time,
            term: timedelta,
            signature: bytes,
            lines: list[Line],
            taxes: dict[int, Decimal],
            period: tuple[int, str],
            tags: set[str],
            medium: Literal["paper", "mail"],
            note: str | None,
            extra,
        ):
            arguments = locals()
            self.calls.append(("send_invoice", {name: arguments[name] for name in INVOICE}))

        self.send_invoice = send_invoice


async def fill(database):
    """Return the stored calls and hooks."""
    shop = Shop(database, is_broken=True)
    with database.begin() as connection:
        shop.ship.defer(connection, 1, "dies", hook="dies")
        shop.ship.defer(connection, 2, call="dies")
        shop.pack.defer(connection, 1, call="waits")
        shop.reset_password.defer(connection, SECRET)

    async def have_failed():
        """Three calls and two of their hooks are dead; one call and one hook await a retry."""
        states = Counter(entry.state for entry in await data.entries(database.store))
        return states == {State.DEAD: 5, State.WAITING: 2}

    async with data.running(shop.tasks):
        await until(have_failed)

    with database.begin() as connection:
        shop.pack.defer(connection, 2)
        shop.pack.defer(connection, 3, "Köln")
        shop.pack.using(key="own-key").defer(connection, step=4)
        shop.ship.defer(connection, 3)
        shop.remind.using(deliver_at=DELIVER_AT, headers={"note": "grüß dich"}).defer(connection)
        shop.send_invoice.defer(connection, **INVOICE)

    rows = await data.portable_entries(database.store)
    for headers in (row["headers"] for row in rows):
        if {"task-error", "postroom-sensitive"} <= headers.keys():
            # The wording that replaces the error's text may change.
            headers["task-error"] = headers["task-error"].partition(":")[0]
    return {"calls": rows}
