"""Run scenarios, a few at a time, each in its own shop."""

import asyncio
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from postroom._internal.tasks import task_group
from postroom.lab import brokers, inspection, verification
from postroom.lab.brokers.base import EMBEDDED, SKIP_REASONS, STAND_IN
from postroom.lab.brokers.provider import BrokerProvider, broker_provider
from postroom.lab.cleanup import CleanupManifest
from postroom.lab.databases.provider import (
    DatabaseProvider,
    database_provider,
    store_capabilities,
)
from postroom.lab.databases.urls import SQLITE
from postroom.lab.faults.storm import Storm
from postroom.lab.fork_server import ForkServer
from postroom.lab.harness import Harness
from postroom.lab.report import Report, Result
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios import SCENARIOS

STORM = "storm"
NAIVE = "naive"
STORMS = (STORM, NAIVE)
_NEEDS = {
    "": "",
    "sqlite": "SQLite",
    "server": "a database server",
    "own-server": "a database server started by the lab",
    "own-postgresql": "PostgreSQL started by the lab",
    "own-mariadb": "MariaDB started by the lab",
    "own-mysql": "MySQL or MariaDB started by the lab",
}
CONCURRENCY = min(3, os.process_cpu_count() or 1)
"""The number of concurrent scenarios. On a slow machine, each needs a core for its deadlines."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to run."""

    seed: int
    seconds: float = 15
    """The duration of each storm, and of the baseline."""
    only: Sequence[str] = ()
    """Scenario names; empty for all."""
    plant: str = ""
    store: str = SQLITE
    """`sqlite`, the name of a database server that the lab starts, or a database URL."""
    broker: str = EMBEDDED
    """`embedded`, the name of a broker that the lab starts, or a broker URL."""
    messages: int = 0
    """How many orders `contending-writers` places; 0 for its default."""
    failovers: int = 1
    """How often each scenario with asynchronous replication fails over."""

    def selected(self) -> Sequence[Scenario]:
        """Return the scenarios to run, the storm excepted."""
        return [one for one in self._requested() if self._is_supported(one)]

    def unsupported(self) -> Mapping[str, str]:
        """Return the reason for each selected scenario that this broker does not support.

        Empty for the embedded broker, where scenarios that need a server are silently omitted.
        """
        if self.broker == EMBEDDED:
            return {}
        return {
            one.name: SKIP_REASONS[one.needs_broker]
            for one in self._requested()
            if not self._is_supported(one)
        }

    def _requested(self) -> Sequence[Scenario]:
        supported = [one for one in SCENARIOS if one.needs in {"", *store_capabilities(self.store)}]
        if self.plant and not self.only:
            return [one for one in supported if self.plant in one.plants]
        return [one for one in supported if not self.only or one.name in self.only]

    def _is_supported(self, scenario: Scenario) -> bool:
        return scenario.needs_broker in {"", *brokers.capabilities(self.broker)}

    def includes(self, name: str) -> bool:
        """Return whether to run `name`, which is the storm or the baseline."""
        if self.only:
            return name in self.only
        return not self.plant


@dataclass(frozen=True, slots=True)
class Started:
    """A scenario began."""

    name: str


@dataclass(frozen=True, slots=True)
class Skipped:
    """A scenario cannot run here."""

    name: str
    reason: str


Progress = Callable[[Started | Skipped | Result], None]


def names() -> Sequence[tuple[str, str, str]]:
    """Return the name, requirements and summary of every scenario."""
    return [
        (one.name, _NEEDS[one.needs] or brokers.describe_capability(one.needs_broker), one.summary)
        for one in (*SCENARIOS, _storm(0, 0), _naive(0, 0))
    ]


async def run(plan: Plan, root: Path, progress: Progress, *, keep: bool = False) -> Report:
    """Run the plan in folders under `root`, which is removed afterwards unless `keep` is set.

    Raises DriverMissing, ServerMissing, Unavailable or BrokerUnreachable if the plan's store or
    broker is unavailable.
    """
    manifest = CleanupManifest(root / "cleanup.json", folders=[] if keep else [str(root)])
    manifest.write()
    with closing(ForkServer(manifest.path, brokers.name_of(plan.broker))) as fork_server:
        async with (
            broker_provider(plan.broker, manifest) as broker,
            database_provider(plan.store, manifest, keep=keep) as database,
        ):
            return await _Run(plan, root, fork_server, progress, database, broker).all()


@dataclass(frozen=True, slots=True)
class _Run:
    plan: Plan
    root: Path
    fork_server: ForkServer
    progress: Progress
    database_provider: DatabaseProvider
    broker_provider: BrokerProvider

    async def all(self) -> Report:
        plan = self.plan
        selected = plan.selected()
        skipped = {
            **plan.unsupported(),
            **{one.name: reason for one in selected if (reason := one.skip_reason())},
        }
        if STAND_IN in brokers.capabilities(plan.broker):
            reason = "this broker's requests are signed with the local time"
            skipped |= {scenario.name: reason for scenario in selected if scenario.shifts_clocks}
        for name, reason in skipped.items():
            self.progress(Skipped(name, reason))
        results = await self._run_all([one for one in selected if one.name not in skipped])
        if plan.includes(STORM):
            results.append(await self._run_one(_storm(plan.seconds, plan.seed)))
        naive = None
        if plan.includes(NAIVE):
            naive = await self._run_one(_naive(plan.seconds, plan.seed))
        return Report(
            seed=plan.seed,
            store=self.database_provider.store,
            broker=brokers.name_of(plan.broker) or EMBEDDED,
            note=brokers.note(plan.broker),
            kept=self.database_provider.kept,
            plant=plan.plant,
            scenarios=results,
            skipped=skipped,
            naive=naive,
        )

    async def _run_all(self, scenarios: Sequence[Scenario]) -> list[Result]:
        """Run the untimed scenarios concurrently, then the timed ones one at a time."""
        results: dict[str, Result] = {}
        # With the SDK and the stand-in of a hosted broker, one scenario keeps two cores busy.
        hosted = STAND_IN in brokers.capabilities(self.plan.broker)
        slots = asyncio.Semaphore(1 if hosted else CONCURRENCY)

        async def run_concurrently(scenario: Scenario) -> None:
            async with slots:
                results[scenario.name] = await self._run_one(scenario)

        async with task_group() as group:
            for one in scenarios:
                if not one.timed:
                    group.create_task(run_concurrently(one))
        for one in scenarios:
            if one.timed:
                results[one.name] = await self._run_one(one)
        return [results[one.name] for one in scenarios]

    async def _run_one(self, scenario: Scenario) -> Result:
        self.progress(Started(scenario.name))
        began = time.monotonic()
        root = self.root / scenario.name
        async with (
            self.broker_provider(root, scenario) as location,
            self.database_provider.provide(
                root, location, dedicated=scenario.dedicated_database
            ) as deployment,
        ):
            deployment.env.consumers = () if scenario.without_consumers else scenario.consumers
            deployment.env.on_sqlite = scenario.on_sqlite
            harness = Harness(
                deployment,
                self.fork_server,
                seed=self.plan.seed,
                plant=self.plan.plant,
                customers=scenario.customers,
                messages=self.plan.messages,
                seconds=self.plan.seconds,
                failovers=self.plan.failovers,
                timed=scenario.timed,
            )
            recovery, verdict = await self._run_and_verify(scenario, harness)
        result = Result(
            name=scenario.name,
            summary=scenario.summary,
            verdict=verdict,
            killed=harness.killed,
            recovery_seconds=recovery,
            seconds=time.monotonic() - began,
            checks=harness.checks,
            notes=harness.notes,
            timeline=harness.timeline,
        )
        self.progress(result)
        return result

    async def _run_and_verify(
        self, scenario: Scenario, harness: Harness
    ) -> tuple[float, verification.Verdict]:
        """Run the scenario; return the recovery time and the verdict."""
        try:
            await harness.open()
            with harness.recording_timeouts():
                await scenario.run(harness)
            recovery = await _recover(scenario, harness)
            harness.check_exit_codes()
            await harness.stop_all()
            final = inspection.read(
                harness.env, harness.order_exempt, consumer_order=harness.check_consumer_order
            )
            return recovery, verification.verify(harness.amend_final_state(final))
        finally:
            await harness.close()


def _storm(seconds: float, seed: int) -> Scenario:
    storm = Storm(seconds, seed)
    return Scenario(
        name=STORM,
        summary="processes are killed, frozen and stopped, and databases locked, at random",
        run=storm.run,
        drain_timeout=storm.drain_timeout,
        customers=20,
        dedicated_database=True,
        dedicated_broker=True,
    )


def _naive(seconds: float, seed: int) -> Scenario:
    return Scenario(
        name=NAIVE,
        summary="the same storm without an outbox or inbox, as a baseline",
        run=Storm(seconds, seed, naive=True).run,
        customers=20,
        dedicated_database=True,
        dedicated_broker=True,
    )


async def _recover(scenario: Scenario, harness: Harness) -> float:
    """Remove all faults and wait for the backlog to drain; return the recovery time."""
    if harness.recovery_started_at is None:
        harness.start_recovery()
    if scenario.name != NAIVE:
        with harness.recording_timeouts():
            await harness.restore()
    with harness.recording_timeouts():
        await harness.drain(scenario.drain_timeout)
    return harness.recovery
