"""The configuration passed to each child process of the lab."""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from postroom.consumer import Mode
from postroom.lab.environment import Environment
from postroom.lab.faults.kill_points import KillPoint


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessConfig:
    """The role and settings of one process. Fields that its role does not use are ignored."""

    role: str
    name: str
    root: str
    database_url: str = ""
    """URL of the server with the shop's schemas; empty for SQLite."""
    schema: str = ""
    """Prefix of the schema names."""
    broker_url: str = ""
    """URL of the shop's broker; empty for the embedded broker."""
    on_sqlite: Sequence[str] = ()
    """The databases that are not on that server."""
    number: int = 0
    """Ordinal of the process among those of its role."""
    seed: int = 0
    point: KillPoint | None = None
    """The point at which the process sends itself a signal."""
    plant: str = ""
    """Name of the planted bug to run with, if any."""
    clock_skew: int = 0
    """Seconds by which its wall clock is ahead."""
    longest_rejection: float = 0
    """If set, the option of `Health` in seconds; the process then logs when it is not live."""
    default_settings: bool = False
    """Whether a relay has the product's timing instead of the lab's shorter one."""

    # order services
    orders: int = 0
    """Orders to write before exiting; 0 means until SIGTERM."""
    per_second: float = 100
    customers: int = 10
    mixed: bool = True
    """Whether to mix in rollbacks, savepoints and failing commits."""
    slow_commits: float = 0
    """Fraction of transactions that stay open for up to 50 ms before the commit."""
    flaky: float = 0
    """Fraction of orders whose first attempts fail in the consumers."""

    # relays
    lease: float = 2
    on_dead: Literal["continue", "park"] = "continue"
    attempts: int = 6
    publish_timeout: float = 1
    max_message_bytes: int = 131_072

    # consumers
    consumer: str = ""
    mode: Mode = "direct"
    """The consumer's `mode`: what happens to a message that it cannot finish now."""
    ordered: bool = True
    starts: int = 3
    """How many times a handler may start on a message without finishing before it is dead."""
    pause: float = 0
    """Seconds that the handler sleeps per message."""
    on_failover: Literal["continue", "pause"] = "continue"
    park_gaps: bool = False
    """Whether a service has `versions=ParkGaps()`."""
    api_port: int = 0
    """If set, the handler has no transaction and calls the API on this loopback port."""

    # lockers
    database: str = ""

    @property
    def env(self) -> Environment:
        """The locations of the shop's files and databases."""
        return Environment(
            Path(self.root), self.database_url, self.schema, self.broker_url, self.on_sqlite
        )

    def to_json(self) -> str:
        """Serialize the configuration for the child process."""
        return json.dumps(asdict(self))

    @staticmethod
    def from_json(text: str) -> ProcessConfig:
        """Parse the output of `to_json`."""
        fields = json.loads(text)
        point = fields.pop("point")
        return ProcessConfig(**fields, point=KillPoint(**point) if point else None)
