"""The order service: write an order and put its message in one transaction."""

import random
import signal
import time
from contextlib import suppress
from types import FrameType

from postroom.lab import shop
from postroom.lab.errors import Mishap, Unusable, Violated
from postroom.lab.faults.kill_points import Trap
from postroom.lab.journal import Journal
from postroom.lab.roles.config import Brief

_PAUSE = 0.05
_DAWDLE = 0.05
"""The longest deliberate delay before a commit, in seconds."""


class OrderService:
    """Writes orders for random customers until it reaches its count or receives SIGTERM."""

    def __init__(self, brief: Brief, journal: Journal, trap: Trap) -> None:
        """Prepare a connection to the shop database."""
        self._brief = brief
        self._journal = journal
        self._trap = trap
        self._till = brief.places.till(brief.number)
        self._random = random.Random(brief.seed)  # noqa: S311
        self._stopping = False
        self._written = 0

    def run(self) -> None:
        """Write orders; on SIGTERM, finish the current transaction and return."""
        signal.signal(signal.SIGTERM, self._stop)
        self._journal.write("ready", client=self._till.client)
        while not self._stopping and not self._enough:
            began = time.monotonic()
            try:
                self._one()
            except Mishap:
                self._journal.write("rolled-back")
            except Unusable as error:
                self._journal.write("refused", error=str(error))
                time.sleep(_PAUSE)
            except Violated as error:
                self._journal.write("commit-failed", error=str(error))
            time.sleep(max(0.0, 1 / self._brief.per_second - (time.monotonic() - began)))
        self._till.close()
        self._journal.write("done", orders=self._written)

    @property
    def _enough(self) -> bool:
        return 0 < self._brief.orders <= self._written

    def _stop(self, _signal: int, _frame: FrameType | None) -> None:
        self._stopping = True

    def _one(self) -> None:
        if self._brief.careful:
            kind = self._random.choices(
                (self._plain, self._rolled_back, self._undone_part, self._kept_part, self._orphan),
                weights=(6, 1, 1, 1, 1),
            )[0]
        else:
            kind = self._plain
        try:
            self._till.begin()
            count = kind()
            self._dawdle()
            self._trap.reach("before-commit")
            self._till.commit()
        finally:
            self._till.rollback()
        self._written += count
        self._trap.reach("after-commit")

    def _dawdle(self) -> None:
        """Delay the commit of some transactions."""
        if self._random.random() < self._brief.dawdles:
            time.sleep(self._random.uniform(0, _DAWDLE))

    def _place(self, name: str) -> None:
        note = shop.SMUDGED if self._random.random() < self._brief.smudged else ""
        shop.place(self._till, name, amount=self._random.randrange(100, 10_000), note=note)

    def _names(self, count: int) -> list[str]:
        """Return random customers, in the order in which all services lock them."""
        customers = self._brief.customers
        return [shop.customer(n) for n in sorted(self._random.sample(range(customers), count))]

    def _plain(self) -> int:
        self._place(*self._names(1))
        return 1

    def _rolled_back(self) -> int:
        """Write an order, then fail before the commit."""
        self._place(*self._names(1))
        raise Mishap

    def _undone_part(self) -> int:
        """Write two orders, and roll back the savepoint of the second."""
        first, second = self._names(2)
        self._place(first)
        with suppress(Mishap), self._till.savepoint():
            self._place(second)
            raise Mishap
        return 1

    def _kept_part(self) -> int:
        """Write two orders, the second in a savepoint that is released."""
        first, second = self._names(2)
        self._place(first)
        with self._till.savepoint():
            self._place(second)
        return 2

    def _orphan(self) -> int:
        """Write an order for an unknown customer, so that the commit fails."""
        order = shop.OrderPlaced(customer="nobody", n=1, amount=1)
        shop.write_order(self._till, order, self._till.put(order))
        return 0
