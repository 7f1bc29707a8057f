"""Operators write and see a task's name in place of its message type."""

import asyncio
import json

import pytest

from postroom import Message, State
from postroom.errors import InvalidOperation
from postroom.operations import Operations, Search, Selection
from postroom.operations.lists import Lists
from tests.cli.shop import Shop as Terminal
from tests.support.tasks import Shop, application, run_all


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """A call of `ship` and its hook are dead."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("POSTROOM_STORE", f"sqlite:///{tmp_path}/shop.db")
    for app in application(f"sqlite:///{tmp_path}/shop.db"):
        shop = Shop(app)
        shop.broken.add("refund")
        shop.call = shop.order()
        asyncio.run(run_all(app))
        shop.cli = Terminal(tmp_path).cli
        yield shop


@pytest.mark.parametrize("command", ["find", "dead list"])
def test_lists_take_and_show_the_name_and_their_json_keeps_the_type(shop, command):
    text = shop.cli(*command.split(), "--type", "ship").out
    document = shop.cli(*command.split(), "--type", "ship:failed", "--json").out

    assert shop.call.id in text
    assert " ship " in text
    assert "postroom:tasks" not in text
    assert json.dumps("postroom:tasks:ship:failed") in document


def test_show_names_the_task_and_its_hook(shop):
    text = shop.cli("show", shop.call.id).out

    assert text.split()[:2] == ["task", "ship"]
    assert "(ship:failed)" in text


def test_the_command_line_refuses_a_replay_after_the_hook_was_queued(shop):
    assert shop.cli("dead", "replay", "--type", "ship:failed", "--yes").code == 0

    refused = shop.cli("dead", "replay", "--type", "ship", "--yes")
    accepted = shop.cli("dead", "replay", "--type", "ship", "--yes", "--allow-duplicates")

    assert refused.code != 0
    assert "on_failure" in refused.err
    assert accepted.code == 0
    assert shop.call.id not in shop.cli("dead", "list").out


async def test_waiting_calls_are_listed_and_discarded_by_name(shop):
    delayed = shop.order(delay="1h")
    selection = Selection(type="ship")

    async with shop.app:
        operations = Operations(shop.app)
        (listed,) = (await Lists(shop.app).scheduled(selection)).items
        found = await operations.find(Search(type="ship", states=[State.SCHEDULED]), quick=True)
        discarded = await operations.discard_waiting(selection).apply(actor="test")

    assert listed.message.id == found.entries[0].message.id == delayed.id
    assert discarded.count == 1


async def test_a_message_type_wins_over_a_task_with_its_name(shop):
    with shop.app.begin() as session:
        (event,) = shop.app.put(session, Message(type="ship", payload=b"{}"))

    async with shop.app:
        (row,) = (await Operations(shop.app).find(Search(type="ship"))).entries

    assert row.message.id == event.id


async def test_a_name_that_two_consumers_have_needs_the_consumer(shop):
    mail = shop.app.consumer("mail", broker=None)
    other = shop.app.task(name="ship", consumer=mail)(lambda: None)
    with shop.app.begin() as session:
        other.defer(session)

    async with shop.app:
        operations = Operations(shop.app)
        with pytest.raises(InvalidOperation, match="postroom:mail:ship or postroom:tasks:ship"):
            await operations.find(Search(type="ship"))
        assert len((await operations.find(Search(type="ship", route="inbox:mail"))).entries) == 1
