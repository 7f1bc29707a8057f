"""The library and the commands work without the parts of Python that Windows lacks."""

import subprocess
import sys

from tests.cli.shop import billing_shop

SCRIPT = """
import asyncio, concurrent.futures.thread, os, random, select, signal, sys, time, uuid

for module, names in {
    time: "CLOCK_MONOTONIC CLOCK_BOOTTIME clock_gettime",
    os: "fork register_at_fork eventfd O_NONBLOCK O_CLOEXEC getuid geteuid killpg pread",
    select: "poll",
    signal: "SIGKILL SIGSTOP SIGCONT SIGHUP SIGQUIT SIGPIPE SIGALRM",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.modules.update(fcntl=None, pwd=None, resource=None)
del asyncio.SelectorEventLoop.add_signal_handler

sys.path.append(sys.argv[1])
from tests.cli.shop import Shop
from pathlib import Path

shop = Shop(Path.cwd())
assert (ended := shop.cli("init", "--debug")).code == 0, ended.err
shop.put(shop.order())
for command in ("relay --until-empty", "consume billing:consumer --until-empty", "status"):
    ended = shop.cli(*command.split())
    assert ended.code == 0, ended
assert shop.states() == {"sent": 1}
assert shop.cli("doctor").code in (0, 1)
assert "needs fork" in shop.cli("lab", "--seconds", "1").err
"""


def test_a_message_is_sent_and_handled(tmp_path, monkeypatch, pytestconfig):
    billing_shop(tmp_path, monkeypatch)
    command = [sys.executable, "-c", SCRIPT, pytestconfig.rootpath]

    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)

    assert ended.returncode == 0, ended.stderr
