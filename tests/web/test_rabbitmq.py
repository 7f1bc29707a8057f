"""RabbitMQ's dead letters, which cannot be read without moving them."""

from datetime import timedelta

import pytest

from postroom import Message
from postroom.app.wiring import resources_of
from postroom.brokers.rabbitmq import frames
from postroom.operations import Operations
from postroom.operations.status.totals import ages
from postroom.web.pages import actions
from tests.brokers.rabbitmq import fixtures as rabbit
from tests.support import rabbitmq
from tests.support.dead_letters import GROUP, RABBITMQ, opened, reject
from tests.web.visitor import LISTS, console_of, visiting


@pytest.mark.soak
@pytest.mark.parametrize("server", RABBITMQ)
async def test_only_a_post_reads_them(server, tmp_path, monkeypatch):
    monkeypatch.setattr(actions, "_FIRST_WAIT", 60)
    with rabbitmq.sandbox(server.url) as sandbox:
        async with (
            opened(tmp_path, f"{sandbox.url}?declare=true", "bill") as (postroom, consumer),
            visiting(console_of(postroom, consumer)) as visitor,
        ):
            _, second, third = await reject(postroom.broker, "bill", 3)
            with monkeypatch.context() as patch:
                patch.setattr(frames, "publish_method", None)  # neither a probe nor a copy
                pages = {url: await visitor.get(url) for url in LISTS}
                missing = await visitor.get("message", id=second, status=404)
                await visitor.get("preview", action="replay")
                await visitor.get("dead", route="inbox:bílling", status=404)
                await visitor.get("preview", action="replay", pick="inbox:biling=1", status=404)
            resources_of(postroom).know(["bílling", "b" * 300])  # no queue can have these names
            assert postroom.broker._groups == {GROUP}
            queue = postroom.broker._names.dead(GROUP)
            assert not (await rabbit.get(sandbox.url, queue)).redelivered
            assert "Degraded Group billing: 3 dead letters" in pages[""].text
            assert "billing * 0 unknown" in pages[""].text
            assert not pages["dead"].picks

            assert "Nothing in what was read" in pages["dead"].text
            assert len((await visitor.submit(pages["dead"])).picks) == 2
            unread = await visitor.follow(await visitor.submit(missing), "Discard")
            assert "Discarded 1 of 1" in (await visitor.submit(await visitor.submit(unread))).text
            assert [one.message.id for one in await postroom.broker.dead_letters(GROUP)] == [third]

            waiting = Message(type="bill", topic="bill", payload=b"{}")
            assert not any(await postroom.broker.publish([waiting], timeout=timedelta(seconds=30)))
            assert "queued" not in ages(await Operations(postroom).status(consumer))
