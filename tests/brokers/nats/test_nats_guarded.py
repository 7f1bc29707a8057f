"""Who may do what at a NATS server that is guarded by passwords, rights and TLS."""

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from postroom.errors import BrokerUnavailable, RefusedForNow
from postroom.lab.servers.nats import NatsServer
from postroom.message import new_id_text
from tests.brokers.nats.fixtures import LEASES, kinds, message, outcome
from tests.brokers.nats.own_server import TOPIC, Client, client, opened, own, running, server
from tests.brokers.timing import NEVER
from tests.support.certificates import certificates
from tests.support.nats import Sandbox

__all__ = ["client", "own", "server"]

pytestmark = pytest.mark.crash


_GUARDED = """
authorization {
  users = [
    { user: admin, password: pw }
    { user: relay, password: pw, permissions: {
        publish: ["shop.order-placed", "$JS.API.STREAM.INFO.postroom"], subscribe: "_INBOX.>" } }
    { user: consumer, password: pw, permissions: { subscribe: "_INBOX.>", publish: [
        "$JS.API.STREAM.INFO.*", "$JS.API.CONSUMER.INFO.postroom.billing"
        "$JS.API.CONSUMER.MSG.NEXT.postroom.billing", "$JS.ACK.postroom.billing.>"
        "postroom-dead.billing", "postroom-tries.billing.*"
        "$JS.API.STREAM.MSG.GET.postroom-tries", "$JS.API.STREAM.PURGE.postroom-tries" ] } }
    { user: deployer, password: pw, permissions: { subscribe: "_INBOX.>", publish: [
        "$JS.API.STREAM.*.*", "$JS.API.CONSUMER.*.postroom.>" ] } }
    { user: deaf, password: pw, permissions: { publish: ">", subscribe: "nothing" } }
  ]
}
"""


@pytest.mark.usefixtures("own")
async def test_the_rights_that_the_page_names_are_enough_for_a_relay(client: Client) -> None:
    """What else it publishes is refused for now, at once, and holds up nothing."""
    with running(_GUARDED, user="admin:pw") as server:
        admin = await opened(client(server.url, subjects=["shop.>"]))
        relay = client(f"nats://relay:pw@127.0.0.1:{server.port}")
        await relay.open()
        await relay.ping()
        other = "shop.Secret"

        results = await outcome(
            relay,
            message("a", topic=TOPIC),
            message("b", topic=other),
            message("c", topic=other),
            message("d", topic=TOPIC),
            timeout=NEVER,
        )

        assert kinds(results) == [None, RefusedForNow, RefusedForNow, None]
        assert "no permission to publish to 'shop.Secret'" in str(results[1])
        assert await outcome(admin, message("b", topic=other)) == [None]


@pytest.mark.usefixtures("own")
async def test_the_rights_that_the_page_names_are_enough_for_a_consumer(client: Client) -> None:
    with running(_GUARDED, user="admin:pw") as server:
        deployer = await opened(client(f"nats://deployer:pw@127.0.0.1:{server.port}"))
        await deployer.apply_topology({"billing": ["shop.other"]})
        admin = client(server.url)
        await admin.open()
        await outcome(admin, message("a", topic=TOPIC), message("b", topic=TOPIC))
        consumer = client(f"nats://consumer:pw@127.0.0.1:{server.port}")
        await consumer.open()

        async with consumer.subscribe([TOPIC], group="billing", prefetch=1) as box:
            await (await anext(box)).retry(timedelta(milliseconds=50), "not yet")
            await (await anext(box)).ack()
            again = await anext(box)
            assert (again.message.id, again.attempt) == ("a", 2)
            await again.reject("poison")

        assert [one.reason for one in await admin.dead_letters("billing")] == ["poison"]
        assert await Sandbox(server.url, "postroom", TOPIC).count("postroom-tries") == LEASES


@pytest.mark.usefixtures("own")
async def test_who_may_hear_no_answers_cannot_publish(client: Client) -> None:
    with running(_GUARDED, user="admin:pw") as server:
        await opened(client(server.url))
        broker = client(f"nats://deaf:pw@127.0.0.1:{server.port}")
        await broker.open()

        [result] = await outcome(broker, message("a", topic=TOPIC))

        assert isinstance(result, BrokerUnavailable)
        assert "no permission to subscribe" in result.reason


@pytest.mark.usefixtures("own")
async def test_a_refused_log_in_is_unavailable_and_keeps_the_password_to_itself(
    client: Client,
) -> None:
    with running(_GUARDED, user="admin:pw") as server:
        for named in ("relay:s3cr3t", "s3cr3t"):
            broker = client(f"nats://{named}@127.0.0.1:{server.port}")
            await broker.open()

            [result] = await outcome(broker, message("a", topic=TOPIC))

            assert isinstance(result, BrokerUnavailable)
            assert "Authorization Violation" in result.reason
            assert "s3cr3t" not in str(result) + repr(broker) + repr(broker._options)


@pytest.mark.usefixtures("own")
async def test_a_token_from_the_environment(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("POSTROOM_NATS_TOKEN", "s3cr3t")
    with running("authorization { token: s3cr3t }", user="s3cr3t") as server:
        broker = await opened(client(f"nats://127.0.0.1:{server.port}"))

        assert await outcome(broker, message("a", topic=TOPIC)) == [None]


@pytest.mark.usefixtures("own")
async def test_an_account_without_jetstream_is_unavailable(client: Client) -> None:
    config = "accounts { A: { users: [{ user: ann, password: pw }] } }"
    with running(config, user="ann:pw") as server:
        broker = client(server.url)
        await broker.open()

        [result] = await outcome(broker, message("a", topic=TOPIC))

        assert isinstance(result, BrokerUnavailable)
        assert "JetStream" in result.reason


@pytest.fixture(scope="module")
def folder() -> Iterator[Path]:
    with certificates() as made:
        yield made


def _tls(folder: Path, more: str = "") -> str:
    return f"""tls {{
        cert_file: {folder}/server.pem, key_file: {folder}/server.key
        ca_file: {folder}/ca.pem, {more}
    }}"""


@pytest.mark.soak
@pytest.mark.usefixtures("own")
@pytest.mark.parametrize("more", ["", "handshake_first: true"])
async def test_over_tls(client: Client, folder: Path, more: str) -> None:
    with running(_tls(folder, more)) as server:
        broker = client(
            f"tls://127.0.0.1:{server.port}", cacertfile=f"{folder}/ca.pem", tls_first=bool(more)
        )
        await opened(broker)

        assert await outcome(broker, message("a", topic=TOPIC)) == [None]


@pytest.mark.usefixtures("own")
async def test_a_certificate_stands_for_a_name(client: Client, folder: Path) -> None:
    config = (
        _tls(folder, "verify_and_map: true")
        + """
        authorization { users = [{ user: "CN=client" }] }"""
    )
    files = {"certfile": f"{folder}/client.pem", "keyfile": f"{folder}/client.key"}
    with running(config) as server:
        url, ca = f"tls://127.0.0.1:{server.port}", f"{folder}/ca.pem"
        stranger = client(url, cacertfile=ca)
        await stranger.open()
        assert kinds(await outcome(stranger, message("a", topic=TOPIC))) == [BrokerUnavailable]

        broker = await opened(client(url, cacertfile=ca, **files))

        assert await outcome(broker, message("a", topic=TOPIC)) == [None]


@pytest.mark.usefixtures("own")
async def test_a_server_that_cannot_show_who_it_is_gets_nothing(
    client: Client, folder: Path
) -> None:
    with running(_tls(folder)) as server:
        broker = client(f"tls://127.0.0.1:{server.port}")
        await broker.open()

        [result] = await outcome(broker, message("a", topic=TOPIC))

        assert isinstance(result, BrokerUnavailable)
        assert "certificate" in result.reason
        believing = await opened(client(f"tls://127.0.0.1:{server.port}", verify=False))
        assert await outcome(believing, message("a", topic=TOPIC)) == [None]


async def test_no_password_goes_to_a_server_that_offers_no_tls(
    server: NatsServer, client: Client
) -> None:
    broker = client(f"tls://ann:s3cr3t@127.0.0.1:{server.port}")
    await broker.open()

    [result] = await outcome(broker, message("a", topic=TOPIC))

    assert isinstance(result, BrokerUnavailable)
    assert "offers no TLS" in result.reason


@pytest.mark.soak
@pytest.mark.usefixtures("own")
async def test_a_relay_that_may_not_read_keeps_equal_ids_of_two_outboxes(client, caplog):
    with running(_GUARDED, user="admin:pw") as server:
        await opened(client(server.url))
        await (relay := client(f"nats://relay:pw@127.0.0.1:{server.port}")).open()
        tenants = [message("1", topic=TOPIC, headers={"postroom-outbox": name}) for name in "ab"]
        resent = message(new_id_text(), topic=TOPIC)

        assert not any(await outcome(relay, *tenants, resent, resent))

        assert await Sandbox(server.url, "postroom", TOPIC).count() == 3
    assert caplog.text.count("allow publishing to $JS.API.STREAM.MSG.GET.postroom") == 1
