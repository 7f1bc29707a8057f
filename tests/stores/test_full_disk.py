"""A prune that cannot write says what makes room, also when it runs automatically."""

from datetime import UTC, datetime

import pytest
from asyncmy.errors import OperationalError

from postroom import Postroom, Settings
from postroom.desk.desk import Desk
from postroom.errors import StoreUnavailable
from postroom.events import Warned
from postroom.message import Message
from postroom.settings import Retention
from postroom.stores.sql import retention
from tests.stores.mysql.fixtures import SERVERS, stage_on
from tests.support.waiting import until

CUTOFF = datetime(2000, 1, 1, tzinfo=UTC)


async def test_sqlite_says_what_makes_room_and_then_prunes(sqlite_store, put):
    async def execute(sql):
        await sqlite_store._file.run(lambda session: session.connection.executescript(sql))

    desk = Desk(sqlite_store, actor="a record that needs new pages " * 1000)
    put(sqlite_store, Message(type="order", payload=b"{}"))
    await execute("update postroom_outbox set state = 'sent', settled_at = 1")
    await execute("pragma max_page_count = 1")

    with pytest.raises(StoreUnavailable, match=r"disk is full.*never the -wal file"):
        await desk.prune(sent_before=CUTOFF)

    await execute("pragma max_page_count = 1000")
    assert await desk.prune(sent_before=CUTOFF) == (1, 0)


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize("error", [OperationalError(1114, "full"), TimeoutError()])
async def test_mysql_says_what_makes_room(server, empty_tables, monkeypatch, error):
    async def fail(*_arguments, **_options):
        raise error

    monkeypatch.setattr(retention, "step", fail)

    async with stage_on(empty_tables(server)) as stage:
        with pytest.raises(StoreUnavailable, match=r"disk is full.*PURGE BINARY LOGS"):
            await Desk(stage.store, actor="operator").prune(sent_before=CUTOFF)


async def test_an_automatic_prune_reports_its_timeout(monkeypatch):
    async def time_out(*_arguments, **_options):
        raise StoreUnavailable("a statement timed out")

    monkeypatch.setattr(Desk, "prune", time_out)
    settings = Settings(store="memory://", broker="memory://", retention=Retention(automatic=True))
    events = []

    async with Postroom(settings, observers=[events.append]) as app, app.running_relay():
        await until(lambda: any(isinstance(event, Warned) for event in events))

    (warning,) = [event for event in events if isinstance(event, Warned)]
    assert (warning.about, warning.problem) == ("pruning", "a statement timed out")
