"""An operator replays a parked message while its relay does not know whether it was settled."""

import pytest

from postroom import Message
from postroom.brokers.memory import MemoryBroker
from postroom.errors import StoreUnavailable
from postroom.policies.route import Route
from postroom.relay import Relay, RelayOptions
from postroom.store import Addressed, Query
from postroom.stores.memory import MemoryStore


async def test_a_repeated_settle_does_not_undo_a_replay():
    store, broker = MemoryStore(), MemoryBroker(max_message_bytes=1)
    relay = Relay(store, broker, routes=[Route(on_dead="park")], options=RelayOptions(overlap=1))
    message = Message(type="t", topic="t", key="ann", payload=b"{}")
    with store.begin() as transaction:
        transaction.run(store.insert([Addressed("default", message)]))

    async def commit_then_fail(*args, **options):
        del store.settle
        await store.settle(*args, **options)
        raise StoreUnavailable("the connection was lost")

    store.settle = commit_then_fail
    with pytest.raises(StoreUnavailable):
        await relay.step()
    broker._limit = None
    assert await store.replay(Query(ids=[message.id]), limit=1, actor="", dry_run=False) == 1

    await relay.step()

    assert [sent.id for sent in broker.published] == [message.id]
