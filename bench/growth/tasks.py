"""The application under test, and the counters by which its processes report their progress."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sqlalchemy.ext.asyncio import AsyncEngine

from postroom import Postroom

ROUTE = "inbox:consumer-0"


@dataclass(frozen=True, slots=True)
class Counter:
    """The size of a file; asking the database for the progress would change its counts."""

    path: Path

    def add(self, count: int = 1) -> None:
        """Count, from any process."""
        with self.path.open("ab") as file:
            file.write(bytes(count))

    @property
    def value(self) -> int:
        """The sum so far."""
        return self.path.stat().st_size if self.path.exists() else 0


def declare(
    engine: AsyncEngine, directory: Path, consumers: int
) -> tuple[Postroom, dict[str, Any]]:
    """Return the application, and the tasks of its first consumer by name."""
    app = Postroom.from_engine(engine)
    first, *others = [app.consumer(f"consumer-{n}", broker=None) for n in range(consumers)]
    handled = Counter(directory / "handled")

    async def quick() -> None:
        handled.add()

    async def slow() -> None:
        await asyncio.sleep(0.5)

    async def endless() -> None:
        await asyncio.Event().wait()

    tasks = {work.__name__: app.task(consumer=first)(work) for work in (quick, slow)}
    tasks["endless"] = app.task(consumer=first, transaction=False, timeout="1h")(endless)
    for consumer in others:
        app.task(consumer=consumer, name=f"quick-{consumer.name}")(quick)
    return app, tasks
