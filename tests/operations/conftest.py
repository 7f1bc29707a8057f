"""An open Postroom on SQLite and the embedded broker."""

import pytest

from postroom import Postroom, Route, Settings
from tests.operations.system import System


@pytest.fixture
async def system(tmp_path):
    settings = Settings(
        store=f"sqlite:///{tmp_path}/shop.db?busy_timeout=50ms",
        broker=f"sqlite:///{tmp_path}/broker.db?busy_timeout=200ms&max_message_bytes=1000",
        brokers={"audit": f"sqlite:///{tmp_path}/audit.db?busy_timeout=200ms"},
        routes=(Route(name="parcels", types=("parcel",)), Route(on_dead="continue")),
    )
    events = []
    async with Postroom(settings, observers=[events.append]) as postroom:
        await postroom.store.migrate()
        yield System(postroom, tmp_path, events)
