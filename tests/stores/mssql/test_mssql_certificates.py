"""The store sends its login only to a server whose certificate passes the URL's check."""

import asyncio
import socketserver
import ssl
import struct
import subprocess
import tempfile
import threading
from contextlib import contextmanager, suppress

import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import OperationalError

from postroom.app.engine.client_options import connect_like_store
from postroom.drivers import open_store
from postroom.errors import StoreError, StoreUnavailable
from tests.support.certificates import certificates

DRIVER_18 = "driver=ODBC+Driver+18+for+SQL+Server"
VERIFYING = [
    DRIVER_18,
    "driver=%7BODBC+Driver+18+for+SQL+Server%7D&encryption=off",
    "Driver=/opt/microsoft/msodbcsql18/lib64/libmsodbcsql-18.3.so.2.1",
    "driver=ODBC+Driver+17+for+SQL+Server&Encrypt=yes",
    "TrustServerCertificate=no",
]
PRELOGIN, REPLY = 0x12, 0x04
REQUIRES_ENCRYPTION = b"\x01\x00\x06\x00\x01\xff\x03"


class Handshake(socketserver.StreamRequestHandler):
    """Answers PRELOGIN and the TLS handshake inside it, records the login, and hangs up."""

    def handle(self):
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        session = self.server.context.wrap_bio(incoming, outgoing, server_side=True)
        with suppress(OSError, struct.error):
            self.receive()
            self.send(REPLY, REQUIRES_ENCRYPTION)
            while session.version() is None:
                incoming.write(self.receive())
                with suppress(ssl.SSLWantReadError):
                    session.do_handshake()
                if outgoing.pending:
                    self.send(PRELOGIN, outgoing.read())
            incoming.write(self.rfile.read1(8192))
            self.server.logins.append(session.read(8192))
            if self.server.node_port:
                session.write(redirect_to(self.server.node_port))
                self.wfile.write(outgoing.read())

    def receive(self):
        (length,) = struct.unpack(">2xH4x", self.rfile.read(8))
        return self.rfile.read(length - 8)

    def send(self, kind, payload):
        self.wfile.write(struct.pack(">BBH4x", kind, 1, len(payload) + 8) + payload)


def redirect_to(port):
    """Return a gateway's reply to a login: LOGINACK, the ENVCHANGE for routing, and DONE."""
    acknowledgement = b"\x01\x74\x00\x00\x04\x00\x0c\x00\x00\x00"
    node = struct.pack("<BHH", 0, port, 9) + "127.0.0.1".encode("utf-16-le")
    routing = struct.pack("<BH", 20, len(node)) + node + bytes(2)
    tokens = [(0xAD, acknowledgement), (0xE3, routing)]
    reply = b"".join(struct.pack("<BH", kind, len(data)) + data for kind, data in tokens)
    reply += b"\xfd" + bytes(12)
    return struct.pack(">BBH4x", REPLY, 1, len(reply) + 8) + reply


@contextmanager
def sql_server(folder, node_port=None):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handshake) as server:
        server.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.context.maximum_version = ssl.TLSVersion.TLSv1_2
        server.context.load_cert_chain(folder / "server.pem", folder / "server.key")
        server.logins = []
        server.node_port = node_port
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def trusted():
    with certificates("DNS:localhost") as folder:
        yield folder


@pytest.fixture(scope="module")
def stranger():
    with certificates("DNS:localhost") as folder:
        yield folder


@pytest.fixture(autouse=True)
def _environment(trusted, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(trusted / "ca.pem"))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("FREETDSCONF", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


async def log_in(folder, query, host="localhost"):
    """Return the logins that a server with this folder's certificate got, and the store's error."""
    with sql_server(folder) as server:
        store = open_store(
            f"mssql+pyodbc://ann:secret@{host}:{server.server_address[1]}/db?{query}"
        )
        with pytest.raises(StoreUnavailable) as outage:
            await store.open()
    return server.logins, str(outage.value)


@pytest.mark.parametrize("query", VERIFYING)
async def test_only_a_trusted_server_gets_the_login(query, trusted, stranger, tmp_path):
    logins, error = await log_in(stranger, query)
    assert logins == []
    assert "SSL_CERT_FILE" in error

    logins, _ = await log_in(trusted, query)
    assert "localhost".encode("utf-16-le") in logins[0]  # Azure routes by this name
    assert list(tmp_path.iterdir()) == []


async def test_a_certificate_for_another_host_is_refused(trusted):
    logins, _ = await log_in(trusted, DRIVER_18, host="127.0.0.1")

    assert logins == []


@pytest.mark.parametrize(
    "query",
    [
        "",
        f"{DRIVER_18}&TrustServerCertificate=yes",
        f"{DRIVER_18}&Encrypt=no",
        "driver=ODBC+Driver+17+for+SQL+Server",
    ],
)
async def test_a_url_that_asks_for_no_check_accepts_any_certificate(query, stranger):
    logins, _ = await log_in(stranger, query)

    assert logins


async def test_concurrent_logins_are_all_verified(trusted, stranger):
    results = await asyncio.gather(
        *(log_in(folder, DRIVER_18) for folder in [trusted, stranger] * 4)
    )

    assert [bool(logins) for logins, _ in results] == [True, False] * 4


@pytest.mark.parametrize("section", ["global", "LOCALHOST"])
@pytest.mark.parametrize("place", ["variable", "home", "system"])
@pytest.mark.parametrize("query", ["", DRIVER_18])
async def test_a_configured_ca_file_replaces_the_systems_authorities(
    query, place, section, trusted, stranger, tmp_path, monkeypatch
):
    path = tmp_path / (".freetds.conf" if place == "home" else "freetds.conf")
    path.write_text(f"[{section}]\n  host = localhost\n  CA  file = {stranger}/ca.pem ; private\n")
    if place == "variable":
        monkeypatch.setenv("FREETDSCONF", str(path))
    elif place == "system":
        monkeypatch.setattr("postroom.stores.mssql.certificates._SYSTEM_FILES", [path])

    accepted, _ = await log_in(stranger, query)
    refused, _ = await log_in(trusted, query)

    assert accepted
    assert refused == []


async def test_without_a_temporary_directory_the_login_is_refused(trusted, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    with sql_server(trusted) as server:
        store = open_store(f"mssql://ann@localhost:{server.server_address[1]}/db?{DRIVER_18}")
        with pytest.raises(StoreError, match="set TMPDIR"):
            await store.open()

    assert server.logins == []


def test_an_engine_that_postroom_creates_verifies_too(trusted, stranger):
    got_login = []
    for folder in (trusted, stranger):
        with sql_server(folder) as server:
            port = server.server_address[1]
            engine = create_engine(f"mssql+pymssql://ann:secret@localhost:{port}/db?{DRIVER_18}")
            connect_like_store(engine)
            with pytest.raises(OperationalError):
                engine.connect()
        got_login.append(bool(server.logins))

    assert got_login == [True, False]


async def error_of_store(url):
    with pytest.raises(StoreUnavailable) as outage:
        await open_store(url).open()
    return str(outage.value)


async def error_of_engine(url):
    engine = create_engine(url)
    connect_like_store(engine)
    with pytest.raises(OperationalError) as outage:
        await asyncio.to_thread(engine.connect)
    assert outage.value.orig.args[0][0] in {20002, 20017}
    return str(outage.value)


def url_of(server):
    return f"mssql+pymssql://ann:secret@localhost:{server.server_address[1]}/db?{DRIVER_18}"


CLIENTS = pytest.mark.parametrize("error_of", [error_of_store, error_of_engine])


@CLIENTS
async def test_the_error_names_a_redirect_to_a_node_with_its_own_certificate(
    error_of, trusted, tmp_path, monkeypatch
):
    with certificates("IP:127.0.0.1") as own, sql_server(own) as node:
        authorities = tmp_path / "both.pem"
        authorities.write_text((trusted / "ca.pem").read_text() + (own / "ca.pem").read_text())
        monkeypatch.setenv("SSL_CERT_FILE", str(authorities))
        with sql_server(trusted, node.server_address[1]) as gateway:
            error = await error_of(url_of(gateway))
        error_without_redirect = await error_of(url_of(node))

    assert node.logins == []
    assert f"redirected the login to 127.0.0.1,{node.server_address[1]}" in error
    assert "policy to Proxy" in error
    assert "SSL_CERT_FILE" not in error
    assert "SSL_CERT_FILE" in error_without_redirect
    assert "redirect" not in error_without_redirect


def self_signed(folder):
    folder.mkdir()
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 "
        "-keyout server.key -out server.pem -subj /CN=localhost "
        "-addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE"
    )
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return folder


@CLIENTS
async def test_a_self_signed_certificate_is_trusted_if_it_is_in_the_file(
    error_of, tmp_path, monkeypatch
):
    listed, other = self_signed(tmp_path / "listed"), self_signed(tmp_path / "other")
    monkeypatch.setenv("SSL_CERT_FILE", str(listed / "server.pem"))

    with sql_server(listed) as server, sql_server(other) as impostor:
        await error_of(url_of(server))
        await error_of(url_of(impostor))

    assert server.logins
    assert impostor.logins == []
