"""`postroom console`."""

import signal
import socket
import subprocess
import sys
from contextlib import contextmanager

import httpx
import pytest

from postroom.cli.commands import console

TOKEN = "t" * 32


@contextmanager
def serving(*arguments):
    """Yield the URL that the command prints; it must stop cleanly."""
    command = [sys.executable, "-m", "postroom", "console", "--listen", "127.0.0.1:0", *arguments]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as run:
        try:
            yield run.stdout.readline().strip()
        finally:
            run.send_signal(signal.SIGTERM)
            log = run.communicate(timeout=60)[1]
    assert run.returncode == 0, log
    assert "Traceback" not in log
    assert "token=" not in log


def client():
    return httpx.Client(follow_redirects=True, timeout=60, trust_env=False)


@pytest.mark.soak
@pytest.mark.slow
def test_the_demo_leaves_no_files(empty_shop, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(empty_shop.path))

    with serving("--demo") as url, client() as browser:
        assert browser.get(url.partition("?")[0]).status_code == 401
        assert "billing" in browser.get(url).text

    assert not list(empty_shop.path.iterdir())


@pytest.mark.soak
@pytest.mark.slow
def test_a_shared_read_only_console(shop):
    (dead,) = shop.dead(1)
    (shop.path / "token").write_text(f"{TOKEN}\n")
    (shop.path / "privacy.py").write_text("def redact(message, user):\n    return 'withheld'")
    options = ("--token-file", "token", "--redact", "privacy:redact", "--allow-host", "ops.test")

    with serving("--read-only", *options) as url, client() as browser:
        browser.headers.update({"authorization": f"Bearer {TOKEN}", "host": "ops.test"})
        assert TOKEN not in url
        assert "withheld" in browser.get(f"{url}message?id={dead}").text
        assert browser.get(f"{url}preview?action=discard").status_code == 403


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (("--listen", "8025"), "is not HOST:PORT"),
        (("--allow-host", "https://ops.test"), "is not a host name"),
        (("--token-file", "missing"), "cannot read missing"),
        (("--token-file", "postroom.toml"), "must have one token"),
        (("--redact", "json"), "is not MODULE:FUNCTION"),
        (("--redact", "json:redact"), "has no function"),
        (("--demo", "shop:consumer"), "--demo goes with no consumers"),
    ],
)
def test_invalid_options(shop, arguments, problem):
    ended = shop.cli("console", *arguments)

    assert (ended.code, ended.out) == (2, "")
    assert problem in ended.err


def test_a_port_in_use(shop):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        ended = shop.cli("console", "--listen", f"127.0.0.1:{taken.getsockname()[1]}")

    assert ended.code == 2
    assert "give a free port" in ended.err


def test_without_the_extra(shop, monkeypatch):
    monkeypatch.setattr(console, "find_spec", lambda _: None)

    assert "postroom[web]" in shop.cli("console").err
