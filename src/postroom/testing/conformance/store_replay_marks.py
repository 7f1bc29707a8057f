"""A replay of a sent row is marked until the row is sent again."""

from collections.abc import Sequence

from postroom.message import REPLAY, Message, State
from postroom.policies.route import Route
from postroom.relay.publisher import BrokerCarrier
from postroom.store import Kept, Query, inbox_route
from postroom.store.lane import Lane
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, dead, message, retry, sent
from postroom.testing.scripted import ScriptedBroker

SENT = Query(states=[State.SENT])


async def header(stage: Stage, lanes: Sequence[Lane]) -> str | None:
    """Publish the only ready row without settling it; return its replay header."""
    broker = ScriptedBroker(clock=stage.clock)
    by_number = {lane.number: lane for lane in lanes}
    await BrokerCarrier(broker, Route()).carry(await stage.read(lanes), by_number, timeout=SECOND)
    (arrived,) = broker.arrived
    return arrived.headers.get(REPLAY)


async def replayed(stage: Stage, *messages: Message) -> Sequence[Lane]:
    """Put, send and replay the messages; return the lanes."""
    await stage.put(*messages)
    lanes = await stage.lease()
    await stage.send_all(lanes)
    assert await stage.replay(SENT) == len(messages)
    return lanes


async def marks(stage: Stage) -> list[tuple[State, bool, str | None]]:
    """Return the state, mark and error of each row."""
    return [(row.state, row.replayed, row.error) for row in await stage.rows()]


class ReplayMarkTests(StoreHooks):
    """`Entry.replayed`."""

    async def test_each_replay_has_its_own_header_value(self, stage: Stage) -> None:
        await stage.put(message("a"))
        lanes = await stage.lease()
        assert await header(stage, lanes) is None
        values = set()

        for _ in range(2):
            await stage.send_all(lanes)
            assert await marks(stage) == [(State.SENT, False, None)]
            await stage.replay(SENT)
            first, resend = await header(stage, lanes), await header(stage, lanes)
            assert first == resend == str((await stage.row("a")).seq)
            assert await marks(stage) == [(State.READY, True, None)]
            values.add(first)

        assert len(values) == 2

    async def test_the_replay_mark_survives_a_refusal_and_a_hold(self, stage: Stage) -> None:
        lanes = await replayed(stage, message("a", "k"), message("b", "k"))
        head, behind = await stage.read(lanes)

        await stage.settle(lanes, retry(head, error=" queue is full"))
        await stage.hold_all_behind(lanes)

        assert await marks(stage) == [
            (State.WAITING, True, " queue is full"),
            (State.HELD, True, None),
        ]
        stage.clock.advance(SECOND)
        await stage.store.sweep(lanes, limit=10, orphans=True)
        assert await header(stage, lanes) == str(head.seq)
        await stage.settle(lanes, sent(*await stage.read(lanes)))
        assert await header(stage, lanes) == str(behind.seq)

    async def test_the_replay_mark_survives_further_replays(self, stage: Stage) -> None:
        lanes = await replayed(stage, message("a", "k"), message("b", "l"), message("c", "m"))
        await stage.put(message("never-sent", "n"))
        rows = {row.message.id: row for row in await stage.read(lanes)}
        await stage.settle(
            lanes,
            retry(rows["a"], error=""),
            dead(rows["b"], blocks=True),
            dead(rows["c"]),
            dead(rows["never-sent"]),
        )
        assert [row.error for row in await stage.rows()] == ["", *["given up"] * 3]

        assert await stage.replay(Query(states=[State.WAITING, State.DEAD])) == 4

        assert await marks(stage) == [*[(State.READY, True, None)] * 3, (State.READY, False, None)]

    async def test_a_stored_message_gets_no_replay_mark(self, stage: Stage) -> None:
        await stage.run(stage.store.keep([Kept("billing", message("a"), None)]))
        await stage.send_all(await stage.lease(routes={inbox_route("billing"): True}))

        assert await stage.replay(Query(states=[State.SENT], route=inbox_route("billing"))) == 1

        assert await marks(stage) == [(State.READY, False, None)]
