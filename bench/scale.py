"""Workload sizes for full and quick runs."""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True, kw_only=True)
class Scale:
    """The sizes of a run."""

    connections: int = 16
    put_rounds: int = 11
    put_seconds: float = 120.0
    """Rounds of a put with a goal go on for so long: their ratios differ by a third either way."""
    transactions: int = 1_600
    """Of one round of a put, on all connections together."""
    rounds: int = 5
    """Alternations of everything else that is compared."""
    rows: int = 20_000
    """Messages of one round."""
    passed: int = 500_000
    """Messages that pass while a snapshot is held."""
    sent: int = 2_000_000
    ready: int = 100
    waiting: int = 50_000
    looks: int = 41
    """Reads of which the median counts."""
    small_backlog: int = 10_000
    large_backlog: int = 100_000
    held: int = 100_000
    kept: int = 10_000
    """Messages that a consumer holds back in its inbox."""
    kept_rounds: int = 8
    handled: int = 3_000
    """Messages that it handles beside them in a round."""
    relays: int = 4
    relay_rounds: int = 3
    shared: int = 40_000
    """Messages that one or several relays send in a round."""
    idle_messages: int = 400
    peak_seconds: float = 10.0
    half_seconds: float = 15.0
    memory_backlog: int = 1_000_000
    memory_drained: int = 100_000
    tenants: int = 100
    tenant_backlog: int = 100_000
    tenant_idle_seconds: float = 30.0
    tenant_rounds: int = 3
    suffix: str = ""
    """Follows the names of the results, so that nobody takes the one for the other."""


_QUICK = Scale(
    put_rounds=3,
    put_seconds=0,
    transactions=800,
    rounds=2,
    rows=5_000,
    passed=30_000,
    sent=50_000,
    waiting=5_000,
    looks=11,
    small_backlog=2_000,
    large_backlog=20_000,
    held=10_000,
    kept=5_000,
    kept_rounds=2,
    handled=1_500,
    relay_rounds=1,
    shared=10_000,
    idle_messages=60,
    peak_seconds=2.5,
    half_seconds=2.5,
    memory_backlog=50_000,
    memory_drained=10_000,
    tenants=10,
    tenant_backlog=10_000,
    tenant_idle_seconds=3.0,
    tenant_rounds=1,
    suffix=" (quick)",
)


def server_scale(*, quick: bool) -> Scale:
    """Return the sizes for PostgreSQL, MySQL and the brokers."""
    return _QUICK if quick else Scale()


def sqlite_scale(*, quick: bool) -> Scale:
    """Return the sizes for SQLite."""
    if quick:
        return replace(
            _QUICK,
            transactions=30,
            rows=1_000,
            held=5_000,
            memory_backlog=30_000,
            memory_drained=5_000,
        )
    return Scale(transactions=100, rows=10_000, idle_messages=300)
