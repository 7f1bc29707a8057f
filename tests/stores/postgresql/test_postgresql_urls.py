"""URLs of other clients, failover between hosts, password callbacks, and old servers."""

import asyncio
import socket
from urllib.parse import urlsplit

import asyncpg
import psycopg
import pytest

from postroom.drivers import open_store
from postroom.errors import SettingsError, StoreError, StoreUnavailable
from postroom.lab.servers.postgresql import PostgresqlServer, any_server, installed, own
from postroom.stores.postgresql.url import parse_url
from tests.stores.closing import closing_driver
from tests.support.certificates import certificates
from tests.support.servers import missing


async def connect(url, **options):
    async with closing_driver(open_store(url, **options)) as store:
        await store.open()


@pytest.fixture(scope="module")
def secured():
    """A server with TLS, where the role `ann` needs TLS and a password; and its CA file."""
    if not installed():
        missing("PostgreSQL")
    with certificates() as folder:
        (folder / "hba").write_text("host all postgres all trust\nhostssl all ann all password\n")
        own(folder / "server.key")
        (folder / "server.key").chmod(0o600)
        files = {"hba_file": "hba", "ssl_cert_file": "server.pem", "ssl_key_file": "server.key"}
        settings = {"ssl": "on", **{name: str(folder / file) for name, file in files.items()}}
        server = PostgresqlServer(installed()[0], settings=settings)
        try:
            try:
                server.start()
            except RuntimeError as error:
                if "SSL is not supported" in str(error):
                    missing("PostgreSQL with TLS")
                raise
            with psycopg.connect(server.url) as connection:
                connection.execute("create role ann login password 's3cr3t'")
            yield f"ann:s3cr3t@127.0.0.1:{server.port}/postgres", str(folder / "ca.pem")
        finally:
            server.remove()


@pytest.mark.parametrize(
    "url",
    [
        "postgresql+asyncpg://{}?ssl=require",
        "postgresql+psycopg://{}?connect_timeout=30&keepalives=1&keepalives_idle=30",
        "postgres://{}?pgbouncer=true&connection_limit=1",
        "postgresql://{}?sslmode=require&channel_binding=prefer&gssencmode=disable",
        "postgresql://{}?sslrootcert=system",
        "postgresql://{}?options=-c%20work_mem%3D8MB&fallback_application_name=shop",
    ],
)
async def test_urls_of_other_clients_connect(secured, url, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", secured[1])

    await connect(url.format(secured[0]))


@pytest.mark.parametrize("option", ["sslrootcert=system", "sslmode=verify-full"])
async def test_system_certificates_reject_an_unknown_authority(secured, option):
    with pytest.raises(StoreError, match="certificate verify failed"):
        await connect(f"postgresql://{secured[0]}?sslmode=require&{option}")


@pytest.mark.soak_except("sslaccept=strict")
@pytest.mark.parametrize("option", ["sslaccept=strict", "gssencmode=require", "require_auth=md5"])
async def test_an_unenforceable_security_option_is_refused(secured, option):
    with pytest.raises(SettingsError, match=r"cannot enforce.*sslmode=verify-full") as caught:
        await connect(f"postgresql://{secured[0]}?{option}")

    assert "s3cr3t" not in str(caught.value)


@pytest.mark.parametrize("source", ["PGCHANNELBINDING", "the service file"])
async def test_a_security_option_outside_the_url_is_refused(secured, source, monkeypatch, tmp_path):
    (tmp_path / "services").write_text("[shop]\nchannel_binding=require\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGCHANNELBINDING", "require")
    url = f"postgresql://{secured[0]}?sslmode=require"

    await connect(f"{url}&channel_binding=prefer")
    with pytest.raises(SettingsError, match=f"cannot enforce channel_binding, which {source} sets"):
        await connect(url if source.startswith("PG") else f"{url}&service=shop")


def test_pgrequiressl_requires_tls_unless_a_mode_is_named():
    url, environ = "postgresql://db/shop", {"PGREQUIRESSL": "1"}

    assert parse_url(url, environ).options == {"sslmode": "require"}
    assert parse_url(f"{url}?sslmode=disable", environ).options == {"sslmode": "disable"}
    assert parse_url(url, {**environ, "PGSSLMODE": "verify-full"}).options == {}


def test_a_misspelled_session_attribute_lists_the_choices():
    with pytest.raises(ValueError, match="must be one of any, primary, standby"):
        parse_url("postgresql://db/shop?target_session_attrs=primay", {})


@pytest.mark.parametrize("asynchronous", [False, True])
async def test_the_password_callback_is_called_for_each_connection(secured, asynchronous):
    tokens = ["s3cr3t", "expired"]

    async def fetch():
        return tokens.pop()

    url = f"postgresql://{secured[0]}?sslmode=require"
    async with closing_driver(
        open_store(url, password=fetch if asynchronous else tokens.pop)
    ) as store:
        with pytest.raises(StoreError, match="28P01"):
            await store.open()
        await store.open()
        await store.close()
        with pytest.raises(StoreUnavailable, match="password callback raised IndexError"):
            await store.open()


@pytest.mark.both_loops
@pytest.mark.parametrize(
    "role", ["&target_session_attrs=read-write", pytest.param("", marks=pytest.mark.soak)]
)
async def test_a_silent_host_is_skipped(sandbox, role):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = sandbox.url.replace("@", f"@127.0.0.1:{silent.getsockname()[1]},")

        await connect(f"{url}?connect_timeout=2{role}")


@pytest.mark.soak
@pytest.mark.parametrize("standby", [True, False])
async def test_a_read_only_host_is_used_only_if_no_other_can_write(standby):
    if not installed():
        missing("PostgreSQL")
    settings = {} if standby else {"default_transaction_read_only": "on"}
    writer, reader = any_server(), any_server(settings=settings)
    url = writer.url.replace("@", f"@127.0.0.1:{reader.port},")
    try:
        writer.start()
        reader.follow(writer) if standby else reader.start()

        async with closing_driver(open_store(url)) as store:
            await store.open()
            assert await store.migrate()
        writer.stop()
        await connect(url)
    finally:
        reader.remove()
        writer.remove()


async def test_no_primary_is_an_outage(sandbox):
    server = urlsplit(sandbox.url)
    url = sandbox.url.replace("@", f"@{server.hostname}:{server.port},")

    with pytest.raises(StoreUnavailable, match="failover"):
        await connect(f"{url}?target_session_attrs=read-write&default_transaction_read_only=on")


async def test_a_full_pooler_is_an_outage():
    async def refuse(reader, writer):
        await reader.read(1024)
        fields = b"SFATAL\0CXX000\0MMax client connections reached\0\0"
        writer.write(b"E" + (len(fields) + 4).to_bytes(4) + fields)
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as pooler:
        port = pooler.sockets[0].getsockname()[1]
        with pytest.raises(StoreUnavailable, match="Max client connections"):
            await connect(f"postgresql://ann@127.0.0.1:{port}/shop?sslmode=disable")


async def test_an_old_server_is_refused(sandbox, monkeypatch):
    old = asyncpg.types.ServerVersion(12, 0, 9, "final", 0)
    monkeypatch.setattr(asyncpg.Connection, "get_server_version", lambda _: old)

    with pytest.raises(StoreError, match=r"runs PostgreSQL \d+.*needs 13 or newer"):
        await connect(sandbox.url)
