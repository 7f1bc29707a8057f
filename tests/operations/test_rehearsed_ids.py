"""What `rehearse` says about another producer's messages that have no id."""

import pytest

from postroom import Message, Postroom, Source, ids
from postroom.broker import Sample, UsesExisting
from postroom.brokers.memory import MemoryBroker
from postroom.operations import Operations


class SampledBroker(MemoryBroker, UsesExisting):
    can_sample = True
    samples = ()

    def set_source(self, group, source, *, broker_retries):
        pass

    async def sample(self, _topics, **_options):
        return self.samples


@pytest.fixture
def rehearse(tmp_path):
    async def run(rule, *, has_positions):
        broker = SampledBroker()
        broker.samples = [
            Sample(
                message=Message(id=own_id, type="paid", topic="paid", payload=b"{}"),
                native_id=f"paid-0-{offset}" if has_positions else None,
            )
            for offset, own_id in enumerate(["", "e-1", ""])
        ]
        app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=broker)
        billing = app.consumer("billing", source=Source(topics=["paid"]), ids=rule)
        billing.on("paid", into=dict)(lambda _: None)
        async with app:
            await app.store.migrate()
            return await Operations(app).rehearse(consumers=[billing])

    return run


@pytest.mark.parametrize(
    ("rule", "has_positions", "advice"),
    [
        (ids.own, True, "use `ids.native`, which detects a redelivery"),
        (ids.header("event"), True, "use `ids.optional(ids.header("),
        (ids.own, False, "use `ids.optional` to handle it at least once"),
    ],
)
async def test_the_advice_fits_the_broker(rehearse, rule, has_positions, advice):
    result = await rehearse(rule, has_positions=has_positions)

    assert advice in result.messages[0].error


async def test_messages_that_may_repeat_are_counted_and_show_no_id(rehearse):
    result = await rehearse(ids.optional(), has_positions=False)

    assert [message.id for message in result.messages] == [None, "e-1", None]
    (notice,) = [each for each in result.warnings if each.code == "duplicate_risk"]
    assert "no id for 2 of 3 sampled messages" in notice.message
    assert not result.failures


async def test_a_position_counts_as_an_id(rehearse):
    result = await rehearse(ids.optional(), has_positions=True)

    assert [message.id for message in result.messages] == ["paid-0-0", "e-1", "paid-0-2"]
    assert "duplicate_risk" not in [each.code for each in result.warnings]
