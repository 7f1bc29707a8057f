"""The definition of a scenario."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Literal

from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.shop import CONSUMERS

Needs = Literal["", "sqlite", "server", "own-server", "own-postgresql", "own-mysql", "own-mariadb"]
Run = Callable[[Harness], Awaitable[None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A fault to inject into a running shop, and its requirements."""

    name: str
    summary: str
    """What happens in it, in one line."""
    run: Run
    """Injects the fault. The runner handles recovery and verification afterwards."""
    customers: int = 10
    consumers: tuple[str, ...] = CONSUMERS
    on_sqlite: tuple[str, ...] = ()
    """The databases that are SQLite files with any store."""
    plants: tuple[str, ...] = ()
    """The planted bugs that it must catch."""
    figures: tuple[str, ...] = ()
    """The figures by which it catches them."""
    needs: Needs = ""
    """The required store; empty for any. `own` means a server that the lab started."""
    dedicated_database: bool = False
    """Whether it disrupts the database server, and so needs a dedicated one."""
    needs_broker: str = ""
    """The required broker capability, a key of `lab.brokers.base.SKIP_REASONS`; empty for none."""
    dedicated_broker: bool = False
    """Whether it disrupts the broker server, and so needs a dedicated one."""
    shared: bool = False
    """Whether several processes of a consumer must receive at once, at the cost of ordering."""
    partitions: int = 0
    """The partitions of each consumer group; 0 for none."""
    without_consumers: bool = False
    """Whether it runs without consumers and verifies the arrivals at the broker."""
    drain_timeout: float = MAX_WAIT
    """Seconds allowed for the backlog to drain afterwards, as long as there is progress."""
    shifts_clocks: bool = False
    """Whether it shifts the clocks of processes, which hosted brokers do not tolerate."""
    timed: bool = False
    """Whether it must run alone, as when it measures recovery time."""
    skip_reason: Callable[[], str] = str
    """Returns the reason why it cannot run on this machine, or an empty string."""


class Scenarios(list[Scenario]):
    """The scenarios of one module, in the order of their definitions."""

    def add(self, name: str, **fields: Any) -> Callable[[Run], Run]:
        """Add the decorated function; the first line of its docstring becomes the summary."""

        def register(run: Run) -> Run:
            sentence = (run.__doc__ or name).splitlines()[0].removesuffix(".")
            summary = sentence[0].lower() + sentence[1:]
            self.append(Scenario(name=name, summary=summary, run=run, **fields))
            return run

        return register
