"""The record that a worker keeps of itself."""

from postroom import Postroom, Settings
from postroom.errors import StoreUnavailable
from postroom.stores.memory import MemoryStore
from tests.support.waiting import until


class StartsInOutage(MemoryStore):
    refusals = 2

    async def cancellations(self, consumer):
        if self.refusals:
            self.refusals -= 1
            raise StoreUnavailable("the server is restarting")
        return await super().cancellations(consumer)


async def test_a_worker_that_starts_in_an_outage_is_listed_soon_after(monkeypatch):
    monkeypatch.setattr("postroom.consumer.heartbeat._ACTIVE", 0.05)
    store = StartsInOutage()
    app = Postroom(Settings(broker="memory:"), store=store, observers=())
    consumer = app.consumer("tasks", broker=None, begin=store.begin, lease=1)
    app.task(name="idle")(lambda: None)

    async with app, app.running_consumer(consumer):
        await until(store.workers, within=10)

    assert store.refusals == 0
