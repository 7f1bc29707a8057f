"""The definition of a scenario."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Literal

from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.shop import CONSUMERS

Needs = Literal["", "sqlite", "server", "own-server", "own-postgresql", "own-mysql", "own-mariadb"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A fault to inject into a running shop, and its requirements."""

    name: str
    summary: str
    """What happens in it, in one line."""
    run: Callable[[Harness], Awaitable[None]]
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
