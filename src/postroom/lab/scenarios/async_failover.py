"""Promote a standby that lacks the last commits, repair, and check two services in a row.

Each consumer mode runs twice. One consumer pauses itself until after the repair, and
must keep the order. The other keeps running, and shows the recovery time.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from statistics import median

from postroom.consumer import Mode
from postroom.lab import inspection
from postroom.lab.async_helpers import run_shielded
from postroom.lab.faults import database_outages
from postroom.lab.faults.replication import MysqlPair, PostgresqlPair
from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.processes import Process
from postroom.lab.roles.services import hold_file, ledger_of
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.extra_servers import extra_server
from postroom.lab.scenarios.helpers import RECOVERY_TIMEOUT
from postroom.lab.scenarios.reconcile import shop_operations
from postroom.lab.servers import postgresql, process
from postroom.lab.servers.mysql import MysqlServer
from postroom.lab.verification import FinalState, verify

_PAUSING: Mapping[str, Mode] = {"stock": "direct", "billing": "store-first", "loyalty": "broker"}
_RUNNING: Mapping[str, Mode] = {"shipping": "direct", "tax": "store-first", "mail": "broker"}
"""Not billing: the reconnect delay of its psycopg pool would count as recovery time."""
_MODES = {**_PAUSING, **_RUNNING}
_BY_VERSION = "history"
"""A consumer that keeps running, and keeps the order with `ParkGaps`."""
_ORDERS_PER_SECOND = 20
_BOTH_PRIMARIES_SECONDS = 3
_CUSTOMERS = 6
"""Fewer than a consumer has connections, so that it can store messages while its handlers wait."""


class _Failovers:
    """The steps and measurements of one scenario."""

    def __init__(self, harness: Harness, *, old_primary_stays: bool) -> None:
        self._harness = harness
        self._env = harness.env
        self._old_primary_stays = old_primary_stays
        self._servers = _server_pair(harness)
        # Frequent polls would slow the proxy, which runs in this process.
        self._wait_until = partial(harness.wait_until, seconds=MAX_WAIT, interval=0.2)
        self._lost_effects = 0
        self._recovery_times: dict[str, list[float]] = {}

    async def run(self) -> None:
        harness = self._harness
        harness.check_consumer_order = True
        harness.amend_final_state = self._amend
        await run_shielded(self._servers.start_standby)
        await self._start_processes()
        for number in range(harness.failovers):
            if number:
                await run_shielded(self._servers.start_standby)
            await self._fail_over(downtime=harness.seconds * number / harness.failovers)
        await harness.drain()
        async with shop_operations(harness) as operations:
            report = await operations.reconcile()
        handled = {balance.handled for balance in report.consumers}
        harness.check("reconcile finds every message handled", handled == {report.sent})
        harness.check("no message became a dead letter", not inspection.reasons(self._env))
        self._report()

    async def _start_processes(self) -> None:
        harness = self._harness
        harness.start("relay", default_settings=True)
        for name in self._env.consumers:
            harness.start(
                "service",
                f"{name}-1",
                consumer=name,
                mode=_MODES.get(name, "direct"),
                park_gaps=name == _BY_VERSION,
                on_failover="pause" if name in _PAUSING else "continue",
            )
            harness.start("ledger", ledger_of(name), consumer=name)
        await harness.wait_ready()

    def _start_writer(self, orders: int) -> Process:
        """Place a fixed number of orders: an endless stream would overload a slow machine."""
        return self._harness.start(
            "orders", per_second=_ORDERS_PER_SECOND, mixed=False, orders=orders
        )

    def _place_order_per_customer(self) -> None:
        for number in range(_CUSTOMERS):
            self._harness.place_order(number)

    async def _fail_over(self, downtime: float) -> None:
        harness, old_primary = self._harness, self._servers.primary
        self._place_order_per_customer()
        await self._wait_for_ledgers()
        tail = await self._commit_unreplicated_effects()
        placed = inspection.order_count(self._env)
        writer = self._start_writer(orders=24)
        await self._wait_until(
            "orders are in flight", lambda: inspection.order_count(self._env) >= placed + 8
        )
        if not self._old_primary_stays:
            await database_outages.crash(harness, old_primary)
        await asyncio.sleep(0 if self._old_primary_stays else downtime)
        await self._servers.promote()
        if self._old_primary_stays:
            await self._use_both_primaries()
            await database_outages.crash(harness, old_primary)
        harness.timeline.end("server", "fault")
        harness.start_recovery()
        await self._measure_recovery()
        await harness.wait_exited(writer)
        self._check_loss(tail)
        await self._repair()
        await self._wait_for_ledgers()

    async def _commit_unreplicated_effects(self) -> Mapping[str, set[tuple[str, float]]]:
        """Detach the standby during a backlog, so that it has orders without their effects."""
        hold = hold_file(self._env)
        hold.touch()
        try:
            await self._harness.wait_exited(self._start_writer(orders=12))
            await run_shielded(self._servers.detach_standby)
        finally:
            hold.unlink()
        await self._wait_for_ledgers()
        return {name: self._effects(name) for name in self._env.consumers}

    async def _use_both_primaries(self) -> None:
        """Write to the new primary, while running processes have connections to both."""
        harness = self._harness
        await run_shielded(self._servers.end_some_old_sessions)
        await harness.wait_exited(self._start_writer(orders=24))
        await asyncio.sleep(_BOTH_PRIMARIES_SECONDS)

    async def _measure_recovery(self) -> None:
        began = time.monotonic()
        order_id = self._harness.place_order(0)
        pending = {"sent": self._env.broker.arrivals}
        for name, mode in _RUNNING.items():
            pending[f"handled in {mode} mode"] = partial(self._handled_ids, name)

        def record_finished_steps() -> bool:
            for step, read_ids in list(pending.items()):
                if order_id in read_ids():
                    self._recovery_times.setdefault(step, []).append(time.monotonic() - began)
                    del pending[step]
            return not pending

        await self._wait_until("a new order is sent and handled", record_finished_steps)

    def _check_loss(self, before: Mapping[str, set[tuple[str, float]]]) -> None:
        published = set(self._env.broker.arrivals())
        surviving = self._order_ids()
        self._harness.lost_orders |= published - surviving
        counts = []
        for name, effects in before.items():
            lost_ids = {order_id for order_id, _ in effects - self._effects(name)}
            counts.append(len(lost_ids & surviving))
        self._lost_effects += sum(counts)
        self._harness.check("every consumer lost effects of surviving orders", all(counts))

    async def _repair(self) -> None:
        # `reconcile` sees only sent rows, and the standby may have lost the record of a send.
        backlog = self._order_ids()
        unsent = "SELECT id FROM postroom_outbox WHERE state <> 'sent'"
        await self._wait_until(
            "the relay has sent its backlog",
            lambda: backlog.isdisjoint(row[0] for row in self._env.shop.read(unsent)),
        )
        async with shop_operations(self._harness) as operations:
            report = await operations.reconcile(include_in_flight=True)
            await operations.repair(report).apply(actor="lab")
            self._place_order_per_customer()  # these must not overtake the repaired ones
            for name in _PAUSING:
                result = await operations.resume(name, actor="lab")
                self._harness.check(f"{name} had paused itself", result.changed)

    async def _wait_for_ledgers(self) -> None:
        """Wait until the orders so far have taken effect in both services."""
        order_ids = self._order_ids()

        def has_all(name: str) -> bool:
            return order_ids.issubset(self._handled_ids(name))

        for consumer in self._env.consumers:
            for name in (consumer, ledger_of(consumer)):
                await self._wait_until(f"{name} has every order", partial(has_all, name))

    def _order_ids(self) -> set[str]:
        return {row[0] for row in self._env.shop.read("SELECT message_id FROM orders")}

    def _handled_ids(self, name: str) -> Sequence[str]:
        return [order_id for order_id, _ in self._effects(name)]

    def _effects(self, name: str) -> set[tuple[str, float]]:
        """Return each effect's order and time; the time tells a second run from the first."""
        rows = self._env.effects(name).read("SELECT message_id, at FROM effects")
        return {(order_id, at) for order_id, at in rows}

    def _report(self) -> None:
        harness = self._harness
        repeats = sum(len(ledger.logged("Duplicate")) for ledger in harness.with_role("ledger"))
        harness.check("the second services received follow-ups twice", repeats > 0)
        harness.notes.append(
            f"failovers: {harness.failovers}; published orders lost: {len(harness.lost_orders)}; "
            f"effects lost and redone: {self._lost_effects}; repeated follow-ups dropped: {repeats}"
        )
        start = "the old primary's end" if self._old_primary_stays else "promotion"
        for step, seconds in sorted(self._recovery_times.items()):
            harness.notes.append(
                f"from {start} until a new order is {step}: "
                f"median {median(seconds):.1f} s, longest {max(seconds):.1f} s"
            )
            in_time = max(seconds) <= RECOVERY_TIMEOUT
            harness.check(f"a new order is {step} within {RECOVERY_TIMEOUT} s", in_time)

    def _amend(self, final: FinalState) -> FinalState:
        """Add the second services, and leave out the orders that were lost with their data."""
        lost = self._harness.lost_orders
        effects = {}
        for name in (*final.effects, *map(ledger_of, final.effects)):
            all_effects = inspection.effects(self._env, name)
            effects[name] = [effect for effect in all_effects if effect.message_id not in lost]
        # The sent rows of a consumer's database are its follow-ups.
        stored = {
            name: [row for row in rows if row.state != "sent"]
            for name, rows in final.stored.items()
        }
        arrivals = [order_id for order_id in final.arrivals if order_id not in lost]
        final = replace(final, effects=effects, stored=stored, arrivals=arrivals)
        running = replace(final, effects={name: effects[name] for name in _RUNNING})
        self._harness.notes.append(
            f"out of order in consumers that kept running (allowed): {verify(running).out_of_order}"
        )
        return replace(final, unordered=[*_RUNNING, *map(ledger_of, _RUNNING)])


def _server_pair(harness: Harness) -> PostgresqlPair | MysqlPair:
    first = database_outages.server(harness)
    if isinstance(first, MysqlServer):
        replica = extra_server(
            harness, lambda home: MysqlServer(first.program, home=home), process.PID_FILE
        )
        return MysqlPair(harness, first, replica)
    standby = extra_server(
        harness,
        lambda home: postgresql.PostgresqlServer(first.binaries, home=home),
        postgresql.PID_FILE,
    )
    return PostgresqlPair(harness, first, standby)


def _scenario(
    name: str, summary: str, *, producer_fails: bool = True, old_primary_stays: bool = False
) -> Scenario:
    # A producer that loses commits uses their versions again, which `ParkGaps` would skip.
    consumers = tuple(_MODES) if producer_fails else (*_MODES, _BY_VERSION)
    ledgers = tuple(map(ledger_of, consumers))
    return Scenario(
        name=name,
        summary=summary,
        run=lambda harness: _Failovers(harness, old_primary_stays=old_primary_stays).run(),
        customers=_CUSTOMERS,
        consumers=consumers,
        on_sqlite=ledgers if producer_fails else ("shop", *ledgers),
        needs="own-server",
        dedicated_database=True,
        timed=True,
    )


SCENARIOS: Sequence[Scenario] = (
    _scenario(
        "async-failover",
        "a standby that lacks the last commits of producer and consumers is promoted",
    ),
    _scenario(
        "consumer-failover",
        "a standby that lacks the consumers' last commits is promoted; the producer loses nothing",
        producer_fails=False,
    ),
    _scenario(
        "two-primaries",
        "after a promotion, the old primary stays writable for its open connections",
        old_primary_stays=True,
    ),
)
