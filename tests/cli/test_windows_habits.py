"""Files, encodings and shells as they are on Windows; `tests/system/windows` runs there."""

import asyncio
import io
import sys
from contextlib import closing, redirect_stdout
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path, PureWindowsPath

import pytest

from postroom import Message, Postroom, Settings
from postroom.checks.finding import Finding
from postroom.cli.event_loop import Loop, loop_factory
from postroom.cli.main import app
from postroom.errors import SettingsError
from postroom.settings import resolve_sqlite_url

NEED_SELECTOR = ("psycopg", "asyncmy", "aiomysql", "pymysql", "MySQLdb")


@pytest.mark.parametrize(
    "line",
    [
        r'store = "sqlite:///C:\temp\new.db"',
        r'store = "C:\temp\new.db"',
        r'store = "sqlite:///C:\Users\ada\shop.db"',
        r'broker = "sqlite:///data\broker.db"',
        r'broker = "sqlite:///C:\data\shop.db"',
        r'outboxes.acme = "sqlite:///D:\files\first.db"',
        r'store = "postgresql://ada:secret@db/shop?sslrootcert=certs\root.crt"',
    ],
)
def test_a_backslash_between_double_quotes_is_explained(tmp_path, line):
    config = tmp_path / "postroom.toml"
    config.write_text(f"{line}\n")

    with pytest.raises(SettingsError, match=r"backslash.*forward slashes") as refusal:
        Settings.load(config, {})

    assert "secret" not in str(refusal.value)


def test_a_bare_path_is_explained():
    with pytest.raises(SettingsError, match="sqlite:///C:/"):
        _ = Postroom(Settings(store=r"C:\data\shop.db")).store


@pytest.mark.parametrize(
    ("path", "resolved"),
    [
        ("Z:/data/shop.db", "Z:/data/shop.db"),
        (r"Z:\data\shop.db", r"Z:\data\shop.db"),
        (r"\data\shop.db", r"\data\shop.db"),
        ("shop.db", "C:/my%20shop/shop.db"),
    ],
)
def test_only_a_relative_path_is_resolved(monkeypatch, path, resolved):
    monkeypatch.setattr("postroom.settings.Path", PureWindowsPath)

    url = resolve_sqlite_url(f"sqlite:///{path}", PureWindowsPath(r"C:\my shop"))

    assert url == f"sqlite:///{resolved}"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_pyproject_is_read_in_any_unicode_encoding(empty_shop, monkeypatch, encoding):
    monkeypatch.setattr(sys, "path", list(sys.path))
    Path("pyproject.toml").write_text('[tool.postroom]\r\napp = "no_such_shop:app"\r\n', encoding)

    assert "no_such_shop" in empty_shop.cli("status").err


def test_output_escapes_what_its_encoding_lacks(shop):
    shop.put(Message(type="shop.order-placed", topic="orders", key="Łódź", payload=b"{}"))
    pipe = io.TextIOWrapper(io.BytesIO(), "cp1252", write_through=True)

    with redirect_stdout(pipe):
        app(["find", "--key", "Łódź"], standalone_mode=False)

    assert r"\u0141ód\u017a" in pipe.buffer.getvalue().decode("cp1252")


def test_the_time_of_an_id_needs_no_system_call(monkeypatch):
    class WindowsDatetime(datetime):
        @classmethod
        def fromtimestamp(cls, *_):
            raise OSError(22, "Invalid argument")

    messages = import_module("postroom.message")
    monkeypatch.setattr(messages, "datetime", WindowsDatetime)

    assert messages.made_at("7f3a9c1e-52b4-4d6a-9e0f-1c2d3e4f5a6b") is None
    assert messages.made_at("ffffffff-ffff-7fff-bfff-ffffffffffff") is None
    made = messages.made_at("00000000-03e9-7000-8000-000000000000")
    assert made == datetime(1970, 1, 1, 0, 0, 1, 1000, UTC)


@pytest.mark.parametrize("client", NEED_SELECTOR)
def test_a_client_that_needs_the_selector_loop_gets_it(monkeypatch, client):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        for name in NEED_SELECTOR:
            patch.delitem(sys.modules, name, raising=False)
        patch.setitem(sys.modules, "uvloop", None)
        without_client = loop_factory(Loop.AUTO)
        patch.setitem(sys.modules, client, object())
        factory = loop_factory(Loop.AUTO)

    assert without_client is None
    with closing(factory()) as loop:
        assert isinstance(loop, asyncio.SelectorEventLoop)


def test_a_suggested_command_is_written_for_powershell(monkeypatch):
    finding = Finding(about="", problem="", command=("status",), store='sqlite:///$a "b"\x1b.db')

    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        fix = finding.rendered().fix

    url = 'sqlite:///`$a `"b`"$([char]::ConvertFromUtf32(27)).db'
    assert fix == f'powershell {{ $env:POSTROOM_STORE="{url}"; postroom status }}'
