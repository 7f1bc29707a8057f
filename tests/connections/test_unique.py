"""A unique put and its claim share the caller's transaction, over every kind of connection."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Message
from postroom.errors import SchemaMismatch
from tests.connections.client_groups import first_client_group, second_client_group
from tests.support.orders import DUPLICATE, Changed, OrderPlaced


async def test_only_the_first_put_that_stays_is_written(shop):
    await shop.begin()
    assert await shop.put(OrderPlaced("a"), unique="a")
    await shop.rollback()

    await shop.begin()
    await shop.order("first")
    with suppress(Changed):
        async with shop.savepoint():
            assert await shop.put(OrderPlaced("a"), unique="a")
            raise Changed
    (placed,) = await shop.put(OrderPlaced("a"), unique="a")
    in_same_transaction = await shop.put(OrderPlaced("a"), unique="a")
    await shop.commit()
    await shop.begin()
    in_later_transaction = await shop.put(OrderPlaced("a"), unique="a")
    await shop.order("second")
    await shop.commit()

    assert in_same_transaction == in_later_transaction == ()
    assert shop.watcher.messages() == [placed.id]
    assert shop.watcher.orders() == ["first", "second"]


async def test_a_cancelled_message_can_be_put_again(shop):
    later = datetime.now(UTC) + timedelta(hours=1)
    reminder = {"unique": "remind:a", "deliver_at": later, "unique_per": ["tenant"]}
    acme, bolt = ({**reminder, "headers": {"tenant": name}} for name in ("acme", "bolt"))
    await shop.begin()
    (first,) = await shop.put(OrderPlaced("a"), **acme)
    (other,) = await shop.put(OrderPlaced("a"), **bolt)
    await shop.commit()
    await shop.begin()
    assert await shop.cancel(first.id) == 1
    await shop.rollback()

    await shop.begin()
    before = await shop.put(OrderPlaced("a"), **acme)
    assert await shop.cancel(first.id) == 1
    of_other_tenant = await shop.put(OrderPlaced("a"), **bolt)
    (second,) = await shop.put(OrderPlaced("a"), **acme)
    assert await shop.cancel(first.id) == 0
    afterwards = await shop.put(OrderPlaced("a"), **acme)
    await shop.commit()

    assert before == of_other_tenant == afterwards == ()
    assert shop.watcher.messages() == [other.id, second.id]


@first_client_group
async def test_without_the_table_the_transaction_goes_on(shop):
    shop.watcher.query("alter table postroom_unique rename to hidden_claims")
    try:
        await shop.begin()
        await shop.order("a")
        with pytest.raises(SchemaMismatch, match="postroom init"):
            await shop.put(OrderPlaced("a"), unique="a")
        (placed,) = await shop.put(OrderPlaced("a"))
        await shop.commit()
    finally:
        if not shop.watcher.orders():
            await shop.rollback()
        shop.watcher.query("alter table hidden_claims rename to postroom_unique")

    assert (shop.watcher.orders(), shop.watcher.messages()) == (["a"], [placed.id])


@second_client_group
async def test_a_message_that_the_database_refuses_leaves_no_claim(shop):
    taken = Message(type="shop.order-placed", payload=b"{}")
    await shop.begin()
    await shop.put(taken)
    await shop.commit()

    await shop.begin()
    with pytest.raises(DUPLICATE):
        await shop.put(taken, unique="a")
    await (shop.rollback() if shop.store.name == "postgresql" else shop.commit())
    await shop.begin()
    (placed,) = await shop.put(OrderPlaced("a"), unique="a")
    await shop.commit()

    assert shop.watcher.messages() == [taken.id, placed.id]
