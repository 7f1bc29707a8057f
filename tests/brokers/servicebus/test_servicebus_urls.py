"""Service Bus URLs, connection strings and credential objects. Nothing here connects."""

import asyncio
import time
import traceback

import pytest
from azure.core.credentials import AccessToken, AzureNamedKeyCredential, AzureSasCredential

from postroom._internal.redact import redacted
from postroom.brokers.servicebus import ServiceBusBroker, credentials
from postroom.drivers import open_broker
from postroom.errors import BrokerUnavailable, SettingsError
from postroom.settings import Settings

KEY = "s3cr3t+Pa55/w0rd9="
SIGNATURE = "SharedAccessSignature sr=shop.example&sig=s3cr3t%2BPa55&se=4102444800&skn=app"
HOST = "shop.servicebus.windows.net"
PORTAL = f"Endpoint=sb://{HOST}/;SharedAccessKeyName=app;SharedAccessKey={KEY}"


def address(text, **options):
    return open_broker(text, **options)._options.address


@pytest.mark.parametrize(
    "text",
    [
        PORTAL,
        f" {PORTAL};\n",
        f"SharedAccessKey={KEY};sharedaccesskeyname=app; endpoint=sb://{HOST}",
        f"{PORTAL};TransportType=Amqp",
        "servicebus://app:s3cr3t%2BPa55%2Fw0rd9%3D@shop",
        f"ServiceBus://app:s3cr3t+Pa55%2Fw0rd9=@{HOST}:5671/",
    ],
)
def test_every_form_gives_the_same_namespace_and_key(text):
    found = address(text)

    assert (found.host, found.emulator) == (HOST, False)
    assert found.secret == f"SharedAccessKeyName=app;SharedAccessKey={KEY}"
    assert "s3cr3t" not in f"{found!r} {open_broker(text)!r} {redacted(text)}"
    assert ServiceBusBroker(text).place == HOST


def test_a_namespace_alone_has_no_key_and_other_clouds_are_written_in_full():
    assert (address("servicebus://shop").host, address("servicebus://shop").secret) == (HOST, None)
    assert address("servicebus://shop.servicebus.usgovcloudapi.net").host.endswith("cloudapi.net")


def test_a_connection_string_takes_an_entity_a_signature_and_options():
    text = f"Endpoint=sb://{HOST}/;SharedAccessSignature={SIGNATURE};EntityPath=orders"
    broker = open_broker(f"{text};sessions=false;queues=orders,refunds")

    assert broker._options.address.secret == f"SharedAccessSignature={SIGNATURE}"
    assert broker._options.address.entity == "orders"
    assert broker._options.names.queues == ("orders", "refunds")
    assert not broker.features.ordered_by_key
    assert "s3cr3t" not in redacted(text)


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1:5673", "emulator"])
def test_an_emulator_keeps_its_host_and_port(host):
    text = PORTAL.replace(HOST, host) + ";UseDevelopmentEmulator=true;"

    assert (address(text).host, address(text).emulator) == (host, True)


def test_the_class_takes_options_as_arguments():
    url = "servicebus://app:key@localhost:5673"

    assert ServiceBusBroker(url, emulator=True, management=5301).place == "localhost:5673"
    with pytest.raises(ValueError, match="pass management as an argument"):
        ServiceBusBroker(f"{url}?emulator=true&management=5301")


def test_the_settings_take_a_connection_string():
    settings = Settings.load(environ={"POSTROOM_BROKER": PORTAL})

    assert address(settings.broker).host == HOST
    assert "s3cr3t" not in repr(settings)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f"Endpoint=sb://{HOST}/", "quote it in a shell"),
        (f"Endpoint=sb://{HOST}/;SharedAccessKey={KEY}", "needs SharedAccessKeyName"),
        (PORTAL.replace("sb://", "https://"), "needs Endpoint=sb://"),
        (PORTAL.replace("Key=", "Key "), "neither Azure's nor an option"),
        (PORTAL.replace("SharedAccessKey=", ""), "neither Azure's nor an option"),
        (PORTAL.replace(";", " "), "needs Endpoint=sb://"),
        (PORTAL.partition(";")[2], "needs Endpoint=sb://"),
        (f"'{PORTAL}'", "without the quotes"),
        (f"{PORTAL};TransportType=AmqpWebSockets", "only AMQP over TCP"),
        ("s3cr3t+Pa55/w0rd9".ljust(43, "0") + "=", "is not a URL"),
        (f"{PORTAL}?sessions=false", "write ;name=value"),
        (redacted(PORTAL), "set POSTROOM_BROKER"),
        (f"{PORTAL};session=false", "did you mean 'sessions'"),
        (f"{PORTAL};max_sessions=0", "at least 1"),
        (f"{PORTAL};queues=a b", "not a valid queue or topic name"),
        (f"{PORTAL};management=5300", "only for an emulator"),
        (f"Endpoint=sb://{HOST};SharedAccessSignature={SIGNATURE};queues=-", "not a valid queue"),
        (f"servicebus://app:{KEY}@shop", "write / as %2F"),
        (f"servicebus://{PORTAL}", "without a scheme"),
        ("servicebus://s3cr3t@shop", "both the name and the key"),
        ("servicebus://app:s3cr3t@shop/orders", "it has a path"),
        ("servicebus://app:s3cr3t@shop:5672", "add emulator=true"),
        ("servicebus://app:s3cr3t@localhost", "add emulator=true"),
        ("servicebus://localhost?emulator=true", "needs the name and key"),
        ("servicebus://", "needs a host"),
        (f"sb://{HOST}/", "write servicebus://"),
    ],
)
def test_a_mistake_is_explained_without_the_secret(text, reason):
    with pytest.raises(SettingsError, match=reason) as refused:
        open_broker(text)

    printed = "".join(traceback.format_exception(refused.value))
    assert not [part for part in ("s3cr3t", "Pa55", "w0rd9") if part in printed]


def test_key_and_signature_objects_are_used_like_a_connection_string():
    by_key = address("servicebus://shop", credential=AzureNamedKeyCredential("app", KEY))
    signed = address("servicebus://shop", credential=AzureSasCredential(SIGNATURE))

    assert by_key == address(PORTAL)
    assert signed.secret == f"SharedAccessSignature={SIGNATURE}"
    with pytest.raises(SettingsError, match="not both"):
        open_broker(PORTAL, credential=AzureSasCredential(SIGNATURE))
    with pytest.raises(SettingsError, match="Azure credential object"):
        open_broker("servicebus://shop", credential=KEY)


class Chain:
    def __init__(self, lifetime):
        self.lifetime, self.calls, self.closed = lifetime, 0, False

    async def get_token(self, *_scopes):
        self.calls += 1
        return AccessToken("token", int(time.time()) + self.lifetime)

    async def close(self):
        self.closed = True


@pytest.mark.parametrize(("lifetime", "calls"), [(3600, 1), (60, 3)])
async def test_a_token_is_shared_until_it_nears_its_end(lifetime, calls):
    chain = Chain(lifetime)
    tokens = credentials.Tokens(chain)

    await asyncio.gather(*(tokens.get_token("scope") for _ in range(3)))
    await tokens.close()

    assert (chain.calls, chain.closed) == (calls, False)


async def test_the_default_chain_is_created_on_first_use_and_closed(monkeypatch):
    chain = Chain(3600)
    monkeypatch.setattr(credentials, "default_credential", lambda: chain)
    tokens = credentials.Tokens(None)

    assert (await tokens.get_token("scope")).token == "token"  # noqa: S105
    await tokens.close()
    assert chain.closed


async def test_a_failing_credential_is_an_outage():
    class Failing:
        def get_token(self, *_scopes):
            raise RuntimeError("refused client_secret=s3cr3t")

    with pytest.raises(BrokerUnavailable, match=r"no Entra ID token.*client_secret=\*\*\*"):
        await credentials.Tokens(Failing()).get_token("scope")
