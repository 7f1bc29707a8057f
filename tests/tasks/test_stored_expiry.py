"""Each database keeps the expiry of a message that a consumer stores."""

from datetime import UTC, datetime, timedelta

import pytest

from postroom import Message, Query
from postroom.connections import run
from postroom.store import Kept
from postroom.store.outcome import Retry
from tests.support.tasks import application
from tests.tasks.conftest import engine_url


@pytest.fixture
def app(store_url):
    yield from application(engine_url(store_url))


async def test_a_stored_message_keeps_its_expiry_and_waits_no_longer(app):
    expiry = datetime.now(UTC) + timedelta(hours=1)
    outcomes = [None, *(Retry(timedelta(minutes=minutes), "failed") for minutes in (1, 120))]
    kept = [
        Kept("mail", Message(type="code", topic="code", payload=b"", expires_at=expiry), outcome)
        for outcome in outcomes
    ]

    with app.begin() as session:
        run(session, app.store.keep(kept))

    async with app:
        ready, soon, late = await app.store.find(Query(), limit=3)
    assert {row.message.expires_at for row in (ready, soon, late)} == {expiry}
    assert ready.due_at is None
    assert soon.due_at < late.due_at == expiry
