"""A call that has finished is not made again because its unique put waits for a claim."""

import asyncio

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from postroom import Backoff, Postroom, Query, RetryPolicy
from postroom.consumer.attempts import classification
from tests.support.waiting import until
from tests.tasks.conftest import DATABASES, engine_url

TIMEOUTS = {
    "postgresql": "set statement_timeout = 150",
    "mysql": "set innodb_lock_wait_timeout = 1",
}


@pytest.mark.soak
@pytest.mark.parametrize("store_url", DATABASES[1:], indirect=True)
@pytest.mark.parametrize("unique_for", ["1h", "until_start"])
async def test_only_the_commit_is_retried(store_url, unique_for, monkeypatch):
    # Otherwise it would take ten seconds until a timeout counts.
    monkeypatch.setattr(classification.OutageClassifier, "is_uncounted", lambda *_: False)
    engine = sa.create_engine(engine_url(store_url))
    app = Postroom.from_engine(engine)
    app.consumer("tasks", broker=None, poll="20ms")
    runs, timeouts = [], []

    @sa.event.listens_for(engine, "connect")
    def set_timeout(driver, _record):
        driver.cursor().execute(TIMEOUTS[engine.name])
        driver.commit()

    @sa.event.listens_for(engine, "handle_error")
    def note_timeout(context):
        timeouts.append(context.original_exception)

    @app.task
    def notify() -> None:
        runs.append("notify")

    @app.task(transaction=False, retry=RetryPolicy(max_attempts=2, backoff=Backoff(initial="5ms")))
    def charge(context) -> None:
        runs.append("charge")
        notify.using(unique="order:7", unique_for=unique_for).defer(context)

    async with app:
        await app.store.migrate()
        with app.begin() as session:
            charge.defer(session)
        with Session(engine) as holder:
            notify.using(unique="order:7", unique_for=unique_for).defer(holder)
            async with app.running_consumer(app.consumers[0]):
                await until(lambda: len(timeouts) >= 3)
                await asyncio.to_thread(holder.rollback)
                await until(lambda: "notify" in runs, within=20)
        rows = await app.store.find(Query(), limit=10)
    engine.dispose()

    assert runs == ["charge", "notify"]
    assert not any(row.attempts for row in rows)
