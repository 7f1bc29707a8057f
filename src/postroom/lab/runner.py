"""Run scenarios, a few at a time, each in its own shop."""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from postroom._tasks import task_group
from postroom.lab import brokers, inspection, verification
from postroom.lab.brokers.base import EMBEDDED, WHY_NOT, Harbour
from postroom.lab.brokers.provider import harbour
from postroom.lab.cleanup import Will
from postroom.lab.databases.provider import SQLITE, Ground, ground, offers
from postroom.lab.faults.storm import Storm
from postroom.lab.fork_server import Nursery
from postroom.lab.harness import Stage
from postroom.lab.report import Report, Result
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios import SCENARIOS

STORM = "storm"
NAIVE = "naive"
OTHERS = (STORM, NAIVE)
_NEEDS = {
    "": "",
    "sqlite": "SQLite",
    "postgresql": "PostgreSQL",
    "server": "PostgreSQL started by the lab",
}
TOGETHER = 3
"""The number of concurrent scenarios. They mostly wait for leases to expire."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to run."""

    seed: int
    seconds: float = 15
    """The duration of the storm, and of the baseline."""
    only: Sequence[str] = ()
    """Scenario names; empty for all."""
    plant: str = ""
    store: str = SQLITE
    """`sqlite`, `postgresql` (the lab starts a server), or a PostgreSQL URL."""
    broker: str = EMBEDDED
    """`embedded`, the name of a broker that the lab starts, or a broker URL."""
    messages: int = 0
    """How many orders `contending-writers` places; 0 for its default."""

    def chosen(self) -> Sequence[Scenario]:
        """Return the scenarios to run, the storm excepted."""
        return [one for one in self._wanted() if self._fits(one)]

    def unfit(self) -> Mapping[str, str]:
        """Return the reason for each selected scenario that this broker does not support.

        Empty for the embedded broker, where scenarios that need a server are silently omitted.
        """
        if self.broker == EMBEDDED:
            return {}
        return {one.name: WHY_NOT[one.of_broker] for one in self._wanted() if not self._fits(one)}

    def _wanted(self) -> Sequence[Scenario]:
        able = [one for one in SCENARIOS if one.needs in {"", *offers(self.store)}]
        if self.plant and not self.only:
            return [one for one in able if self.plant in one.plants]
        return [one for one in able if not self.only or one.name in self.only]

    def _fits(self, scenario: Scenario) -> bool:
        return scenario.of_broker in {"", *brokers.offers(self.broker)}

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
    why: str


Progress = Callable[[Started | Skipped | Result], None]


def names() -> Sequence[tuple[str, str, str]]:
    """Return the name, requirements and summary of every scenario."""
    return [
        (one.name, _NEEDS[one.needs] or brokers.offered_by(one.of_broker), one.summary)
        for one in (*SCENARIOS, _storm(0, 0), _naive(0, 0))
    ]


async def run(plan: Plan, root: Path, progress: Progress, *, keep: bool = False) -> Report:
    """Run the plan in folders under `root`, which is removed afterwards unless `keep` is set.

    Raises DriverMissing, ServerMissing, Unusable or NoBroker if the plan's store or broker is
    unavailable.
    """
    will = Will(root / "cleanup.json", folders=[] if keep else [str(root)])
    will.write()
    with Nursery(will.path) as nursery:
        async with (
            harbour(plan.broker, will) as berths,
            ground(plan.store, will, keep=keep) as found,
        ):
            return await _Run(plan, root, nursery, progress, found, berths).all()


@dataclass(frozen=True, slots=True)
class _Run:
    plan: Plan
    root: Path
    nursery: Nursery
    progress: Progress
    ground: Ground
    harbour: Harbour

    async def all(self) -> Report:
        plan = self.plan
        chosen = plan.chosen()
        skipped = {**plan.unfit(), **{one.name: why for one in chosen if (why := one.lacks())}}
        for name, why in skipped.items():
            self.progress(Skipped(name, why))
        results = await self._all_of([one for one in chosen if one.name not in skipped])
        if plan.includes(STORM):
            results.append(await self._play(_storm(plan.seconds, plan.seed)))
        naive = None
        if plan.includes(NAIVE):
            naive = await self._play(_naive(plan.seconds, plan.seed))
        return Report(
            seed=plan.seed,
            store=self.ground.store,
            broker=self.harbour.name,
            kept=self.ground.kept,
            plant=plan.plant,
            scenarios=results,
            skipped=skipped,
            naive=naive,
        )

    async def _all_of(self, scenarios: Sequence[Scenario]) -> list[Result]:
        """Run the untimed scenarios concurrently, then the timed ones one at a time."""
        results: dict[str, Result] = {}
        places = asyncio.Semaphore(TOGETHER)

        async def beside(scenario: Scenario) -> None:
            async with places:
                results[scenario.name] = await self._play(scenario)

        async with task_group() as group:
            for one in scenarios:
                if not one.timed:
                    group.create_task(beside(one))
        for one in scenarios:
            if one.timed:
                results[one.name] = await self._play(one)
        return [results[one.name] for one in scenarios]

    async def _play(self, scenario: Scenario) -> Result:
        self.progress(Started(scenario.name))
        began = time.monotonic()
        root = self.root / scenario.name
        async with (
            self.harbour.berth(
                root, alone=scenario.alone_at_broker, shared=scenario.shared
            ) as berth,
            self.ground.site(root, berth, alone=scenario.alone) as site,
        ):
            if scenario.at_broker:
                site.places.consumers = ()
            stage = Stage(
                site,
                self.nursery,
                seed=self.plan.seed,
                plant=self.plan.plant,
                customers=scenario.customers,
                messages=self.plan.messages,
                timed=scenario.timed,
            )
            recovery, verdict = await self._judged(scenario, stage)
        result = Result(
            name=scenario.name,
            summary=scenario.summary,
            verdict=verdict,
            killed=stage.killed,
            recovery_seconds=recovery,
            seconds=time.monotonic() - began,
            checks=stage.checks,
            marks=stage.marks,
        )
        self.progress(result)
        return result

    async def _judged(self, scenario: Scenario, stage: Stage) -> tuple[float, verification.Verdict]:
        """Run the scenario; return the recovery time and the verdict."""
        try:
            await stage.open()
            with stage.recording_timeouts():
                await scenario.play(stage)
            recovery = await _recover(scenario, stage)
            stage.look_for_accidents()
            await stage.rest()
            return recovery, verification.judge(inspection.read(stage.places, stage.excused))
        finally:
            await stage.close()


def _storm(seconds: float, seed: int) -> Scenario:
    storm = Storm(seconds, seed)
    return Scenario(
        name=STORM,
        summary="processes are killed, frozen and stopped, and databases locked, at random",
        play=storm.play,
        patience=storm.patience,
        customers=20,
        alone=True,
        alone_at_broker=True,
    )


def _naive(seconds: float, seed: int) -> Scenario:
    return Scenario(
        name=NAIVE,
        summary="the same storm without an outbox or inbox, as a baseline",
        play=Storm(seconds, seed, naive=True).play,
        customers=20,
        alone=True,
        alone_at_broker=True,
    )


async def _recover(scenario: Scenario, stage: Stage) -> float:
    """Remove all faults and wait for the backlog to drain; return the recovery time."""
    if stage.healed_at is None:
        stage.healed()
    if scenario.name != NAIVE:
        with stage.recording_timeouts():
            await stage.settle_down()
    with stage.recording_timeouts():
        await stage.still(scenario.patience)
    return stage.recovery
