"""Old and new processes can share a broker: the names and the message format stay."""

import json
import re
from datetime import timedelta

import pytest

from tests.compat import broker_gaps, data, partitions, wire, wire_fields
from tests.compat.recordings import (
    LAST_RELEASE,
    assert_compatible,
    differences,
    each_release_with_older_in_soak,
    load,
    plain,
    releases_with,
)
from tests.support.servers import (
    kafka_servers,
    nats_servers,
    needed,
    rabbitmq_servers,
    redis_servers,
    servicebus_servers,
    sns_servers,
    sqs_servers,
)

pytestmark = pytest.mark.every_partner

SERVERS = {
    "rabbitmq": needed(rabbitmq_servers(), "RabbitMQ"),
    "kafka": needed(kafka_servers(), "Kafka"),
    "nats": needed(nats_servers(), "NATS"),
    "redis": needed(redis_servers()[:1], "Redis"),
    "servicebus": needed(servicebus_servers(), "the Service Bus stand-in"),
    "sqs": needed(sqs_servers(), "ElasticMQ"),
    "sns": needed(sns_servers(), "moto"),
}
VOLATILE = {"timestamp", "postroom-died-at", "postroom-position", "postroom-entry"}
# On SQS, the last three are its time and the ids that derive from the service's id of the message.
VOLATILE_IN_DEAD_LETTER = VOLATILE | {
    "Nats-Msg-Id",
    "DeadLetterErrorDescription",
    "at",
    "MessageGroupId",
    "MessageDeduplicationId",
}


def each_recorded_broker(name, *, last_only=False):
    """Run a test for each broker in each release's file; `recorded` is that broker's part.

    The older releases run only in the soak. Tests of what this code writes need only the last one,
    because no older release runs beside this code.
    """
    releases = [LAST_RELEASE] if last_only else releases_with(name)
    cases = []
    for release in releases:
        tier = [] if release == releases[-1] else [pytest.mark.soak]
        for kind, recorded in load(release / name).items():
            name_of_server, dash, variant = kind.partition("-")
            for server in SERVERS[name_of_server]:
                case_id = f"{server.id}{dash}{variant}-{release.name}"
                marks = [*server.marks, *tier]
                cases.append(pytest.param(kind, *server.values, recorded, id=case_id, marks=marks))
    return pytest.mark.parametrize(("kind", "server", "recorded"), cases)


def stable(raw, volatile):
    """Replace the values that differ on every run with their type."""
    if not isinstance(raw, dict):
        return raw
    return {
        key: type(one) if key in volatile else stable(one, volatile) for key, one in raw.items()
    }


def comparable(recording, known):
    """Return the stable parts. Later releases record more messages than the `known` ones."""
    *published, dead = recording["raw"]
    wanted = {raw["payload"] for raw in known["raw"]}
    description = dead.get("properties", {}).get("DeadLetterErrorDescription", "")
    return {
        "published": [stable(raw, VOLATILE) for raw in published if raw["payload"] in wanted],
        "dead letter": stable(dead, VOLATILE_IN_DEAD_LETTER),
        "dead letter's description": re.sub(r"\d", "0", description),
        "entities": recording.get("entities", {}),
    }


@each_release_with_older_in_soak("topology.json")
def test_topology_names(release):
    assert_compatible(
        f"{kind}: {part} is gone"
        for kind, parts in load(release / "topology.json").items()
        for part in sorted(set(parts) - set(wire.topology(kind)))
    )


@each_recorded_broker("wire.json")
async def test_released_messages_and_dead_letters_are_read_whole(kind, server, recorded):
    site_class = wire.SITES[kind]
    layout = recorded["entities"] if site_class.restores_entities else None
    async with wire.connected(site_class, server.url, layout=layout) as (site, broker):
        if layout is not None:
            assert {queue.group for queue in await broker.queues()} == {wire.GROUP}
        *published, dead = site.local(recorded["raw"])
        for raw in (dead, *published):
            await site.write(raw)
        received = await wire.receive(site, broker, len(recorded["received"]["messages"]))
    assert_compatible(differences(recorded["received"], site.portable(received)))


@each_recorded_broker("wire.json", last_only=True)
async def test_messages_and_dead_letters_are_written_as_released(kind, server, recorded):
    current = await wire.record(kind, server.url)
    assert_compatible(differences(comparable(recorded, recorded), comparable(current, recorded)))


@each_release_with_older_in_soak("sources.json")
def test_topology_names_of_sources(release):
    assert_compatible(differences(load(release / "sources.json"), wire_fields.topology()))


def without_publish_times(value):
    """Keep only the unit of each timestamp that no `put` has given."""

    def masked(entry):
        timestamp = str(entry.get("timestamp", ""))
        is_given = timestamp.startswith(f"{wire_fields.MOMENT.timestamp():.0f}")
        return entry if is_given or not timestamp else entry | {"timestamp": len(timestamp)}

    return json.loads(json.dumps(value), object_hook=masked)


@pytest.mark.soak  # the next test reads today's messages, and shows that they have this form
@each_recorded_broker("wire-fields.json")
async def test_released_broker_fields_and_digests_are_read(kind, server, recorded):
    async with wire_fields.connected(kind, server.url) as (site, broker):
        for raw in wire_fields.from_json(site.local(recorded["raw"])):
            await site.write(raw)
        received = await wire_fields.receive(site, broker, len(recorded["raw"]))
    assert_compatible(differences(recorded["received"], received))


# One layout of each broker.
@pytest.mark.soak_except("kafka", "exchange", "stream", "elasticmq-queue", "servicebus-queue")
@each_recorded_broker("wire-fields.json", last_only=True)
async def test_broker_fields_and_digests_are_written_as_released(kind, server, recorded):
    current = await wire_fields.record(kind, server.url)
    assert_compatible(differences(without_publish_times(recorded), without_publish_times(current)))


@each_recorded_broker("partitions.json")
async def test_a_released_partitioned_group_is_consumed_in_order(kind, server, recorded):
    """One more message per key is published by this release, and must come last."""
    site_class, layout = partitions.SITES[kind], recorded["layout"]
    async with wire.connected(site_class, server.url, layout=layout) as (site, broker):
        for raw in site.local(recorded["raw"]):
            await site.write(raw)
        later = [data.message(f"{key}/2", key=key, topic=site.topic) for key in partitions.KEYS]
        assert not any(await broker.publish(later, timeout=timedelta(seconds=wire.HANG)))
        assert not await broker.moves({wire.GROUP: [site.topic]})
        expected = [*partitions.messages(site.topic), *later]

        received = (await wire.receive(site, broker, len(expected)))["messages"].values()

    assert sorted(received, key=key_of) == sorted(expected, key=key_of)


def key_of(message):
    return message.key or ""


@each_recorded_broker("partitions.json", last_only=True)
async def test_partitions_are_laid_out_and_filled_as_released(kind, server, recorded):
    def stable_parts(recording):
        return recording | {"raw": [stable(raw, VOLATILE) for raw in recording["raw"]]}

    current = await partitions.record(kind, server.url)
    assert_compatible(differences(stable_parts(recorded), stable_parts(current)))


@each_recorded_broker("broker-gaps.json")
async def test_what_a_release_kept_in_the_broker_shows_its_gap(kind, server, recorded):
    async with wire.connected(broker_gaps.SITES[kind], server.url) as (site, broker):
        released = broker_gaps.replaced(recorded, await broker_gaps.start(site, broker))

        await site.lose_as_released(broker, released["kept"])

        shown = await broker_gaps.shown_gaps(site, broker)
    assert_compatible(differences(released["gaps"], plain(shown)))


@each_recorded_broker("broker-gaps.json", last_only=True)
async def test_gaps_are_kept_in_the_broker_as_released(kind, server, recorded):
    assert_compatible(differences(recorded, await broker_gaps.record(kind, server.url)))
