"""What `postroom run` loads."""

import os
from pathlib import Path
from typing import Any

from sqlalchemy.ext.asyncio import create_async_engine

from bench.growth.tasks import Counter, declare
from postroom.store import Swept

_directory = Path(os.environ["GROWTH_DIRECTORY"])
_engine = create_async_engine(os.environ["GROWTH_URL"])
app, _ = declare(_engine, _directory, int(os.environ["GROWTH_CONSUMERS"]))
_sweep = app.store.sweep


async def _counted_sweep(*arguments: Any, **options: Any) -> Swept:
    swept = await _sweep(*arguments, **options)
    Counter(_directory / "promoted").add(swept.due + swept.scheduled)
    return swept


app.store.sweep = _counted_sweep
