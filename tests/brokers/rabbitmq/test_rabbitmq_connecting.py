"""Connecting to RabbitMQ: cluster lists, TLS and server versions, under both event loops."""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from urllib.parse import urlsplit

import pytest
from pamqp import commands, frame

from postroom.errors import BrokerUnavailable
from postroom.lab.servers.proxy import Proxy
from tests.brokers.rabbitmq.fixtures import TOPIC, clients, exchange, message, outcome, receive
from tests.support.certificates import certificates

__all__ = ["exchange"]

pytestmark = pytest.mark.both_loops


@pytest.fixture(scope="module")
def folder():
    with certificates() as made:
        yield made


@asynccontextmanager
async def greeter(product, version, context=None):
    """Yield the port of a server that announces this version and refuses every login."""
    served = []

    async def serve(reader, writer):
        served.append(asyncio.current_task())
        properties = {"product": product, "version": version}
        with suppress(OSError, EOFError):
            await reader.readexactly(8)
            writer.write(frame.marshal(commands.Connection.Start(0, 9, properties), 0))
            if await reader.read(4096):
                writer.write(frame.marshal(commands.Connection.Close(403, "saw a login", 0, 0), 0))
                await reader.read()
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        yield server.sockets[0].getsockname()[1]
        await asyncio.gather(*served)


@pytest.mark.parametrize(
    ("product", "version", "queue_type", "expected"),
    [
        ("RabbitMQ", "3.9.29", "quorum", "RabbitMQ 3.9.29, but Postroom needs 3.10 or newer"),
        ("RabbitMQ", "3.7.28", "classic", "RabbitMQ 3.7.28, but Postroom needs 3.8 or newer"),
        ("RabbitMQ", "3.9.29", "classic", "saw a login"),
        ("RabbitMQ", "3.10.0", "quorum", "saw a login"),
        ("RabbitMQ", "main", "quorum", "saw a login"),
        ("Other", "2.0.0", "quorum", "saw a login"),
    ],
)
async def test_a_server_that_is_too_old_is_refused(product, version, queue_type, expected):
    async with greeter(product, version) as port, clients(f"amqp://127.0.0.1:{port}") as client:
        await (broker := client(queue_type=queue_type)).open()

        with pytest.raises(BrokerUnavailable, match=expected):
            await broker.ping()


@pytest.mark.soak_cases("uvloop")
@pytest.mark.parametrize(("name", "expected"), [("client", "saw a login"), (None, "mismatch")])
async def test_tls_verifies_the_server_name(folder, name, expected):
    """The certificate is for the name `client`, not for the address."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "client.pem", folder / "client.key")
    async with (
        greeter("RabbitMQ", "4.2.0", context) as port,
        clients(f"amqps://127.0.0.1:{port}", cacertfile=str(folder / "ca.pem")) as client,
    ):
        await (broker := client(server_name_indication=name)).open()

        with pytest.raises(BrokerUnavailable, match=expected):
            await broker.ping()


@pytest.mark.soak
async def test_a_cluster_list_fails_over(rabbit, exchange):
    real = urlsplit(rabbit.url)
    with Proxy("127.0.0.1", real.port) as first, Proxy("127.0.0.1", real.port) as second:
        nodes = f"127.0.0.1:{first.port},127.0.0.1:{second.port}"
        url = f"amqp://{real.username}:{real.password}@{nodes}{real.path}"
        options = {"connect_timeout": timedelta(seconds=2), "heartbeat": timedelta(0)}
        async with clients(url, exchange=exchange, queue_type="classic", **options) as client:
            await (broker := client()).open()
            await broker.apply_topology({"billing": [TOPIC]})
            async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
                first.refuse()
                with pytest.raises(BrokerUnavailable):
                    await receive(box)
            first.silence()

            assert await outcome(broker, message("a")) == [None]
            async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
                assert (await receive(box)).message.id == "a"

            first.refuse()
            second.refuse()
            await (late := client()).open()
            with pytest.raises(BrokerUnavailable, match=f"{first.port}.*{second.port}"):
                await late.ping()
