"""Monkey-patching is named as the cause; a stub stands in for gevent, which patches globally."""

import sys
from types import SimpleNamespace

import pytest

from postroom import Postroom, Settings
from tests.support.django_site import MIGRATE, Site

GREEN_THREADS = """
import sys, types
import django.utils.asyncio
sys.modules["gevent.monkey"] = types.SimpleNamespace(is_module_patched=lambda name: True)
django.utils.asyncio.get_running_loop = object  # every greenlet sees the loop of its thread
call_command("postroom", "consume", "shop.billing:billing", "--until-empty")
"""


@pytest.mark.soak
def test_a_django_consumer_names_gevent(tmp_path):
    printed = Site(tmp_path).manage("shell", "-c", MIGRATE + GREEN_THREADS, code=1)

    assert "gevent has replaced threads" in printed
    assert "must use the same database" not in printed


async def test_patched_queues_with_native_threads_are_reported(monkeypatch, caplog):
    monkey = SimpleNamespace(is_module_patched=lambda name: name == "queue")
    monkeypatch.setitem(sys.modules, "gevent.monkey", monkey)

    async with Postroom(Settings(store="memory:", broker="memory:")):
        assert "queue=False" in caplog.text
