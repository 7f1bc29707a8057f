"""Old and new processes can share a broker: the names and the message format stay."""

import pytest

from tests.compat import wire
from tests.compat.recordings import assert_compatible, differences, each_release, load
from tests.servers import kafka_servers, nats_servers, needed, rabbitmq_servers, redis_servers

each_broker = pytest.mark.parametrize(
    ("kind", "server"),
    [
        pytest.param(name.lower(), *one.values, id=one.id, marks=one.marks)
        for name, servers in [
            ("RabbitMQ", rabbitmq_servers()),
            ("Kafka", kafka_servers()),
            ("NATS", nats_servers()),
            ("Redis", redis_servers()[:1]),
        ]
        for one in needed(servers, name)
    ],
)
VOLATILE = {"timestamp", "postroom-died-at", "postroom-position", "postroom-entry"}


def stable(raw, volatile):
    """Replace the values that differ on every run with their type."""
    if not isinstance(raw, dict):
        return raw
    return {
        key: type(one) if key in volatile else stable(one, volatile) for key, one in raw.items()
    }


def comparable(recording):
    *published, dead = recording["raw"]
    return {
        "published": [stable(one, VOLATILE) for one in published],
        "dead letter": stable(dead, VOLATILE | {"Nats-Msg-Id"}),
    }


@each_release("topology.json")
def test_topology_names(release):
    assert_compatible(
        f"{kind}: {part} is gone"
        for kind, parts in load(release / "topology.json").items()
        for part in sorted(set(parts) - set(wire.topology(kind)))
    )


@each_release("wire.json")
@each_broker
async def test_released_messages_and_dead_letters_are_read_whole(release, kind, server):
    recorded = load(release / "wire.json")[kind]
    async with wire.connected(kind, server.url) as (site, broker):
        for raw in site.local(recorded["raw"]):
            await site.write(raw)
        received = await wire.receive(site, broker, len(recorded["received"]["messages"]))
    assert_compatible(differences(recorded["received"], site.portable(received)))


@each_release("wire.json")
@each_broker
async def test_messages_and_dead_letters_are_written_as_released(release, kind, server):
    recorded, current = load(release / "wire.json")[kind], await wire.record(kind, server.url)
    assert_compatible(differences(comparable(recorded), comparable(current)))
