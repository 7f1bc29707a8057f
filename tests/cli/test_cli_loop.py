"""Which event loop the workers use."""

import asyncio
import sys
from textwrap import dedent

import pytest

from postroom.cli.commands import workers
from postroom.cli.event_loop import Loop, loop_factory
from postroom.cli.exit_codes import CommandFailed

APP = dedent("""
    import asyncio

    from postroom import Consumer
    from postroom.connections import aiosqlite_transactions
    from postroom.stores.sqlite import SqliteStore

    consumer = Consumer(
        "loops", begin=aiosqlite_transactions("shop.db"), store=SqliteStore("shop.db")
    )

    @consumer.on("shop.order-placed")
    async def handle(message, context):
        print(type(asyncio.get_running_loop()).__module__)
""")


@pytest.mark.soak
@pytest.mark.parametrize(("flags", "loop"), [((), "uvloop"), (("--loop", "asyncio"), "asyncio")])
def test_handlers_run_on_the_chosen_loop(shop, flags, loop):
    (shop.path / "loops.py").write_text(APP)
    shop.put(shop.order())
    assert shop.cli("relay", "--until-empty").code == 0

    process = shop.process("consume", "loops:consumer", "--until-empty", *flags)
    out, err = process.communicate()

    assert process.returncode == 0, err
    assert out.startswith(loop)


@pytest.mark.parametrize(("flags", "loop"), [((), "uvloop"), (("--loop", "asyncio"), "asyncio")])
def test_a_relay_runs_on_the_chosen_loop(shop, monkeypatch, flags, loop):
    loops, relay_outbox = [], workers.relay_outbox

    def recording(*args, **options):
        loops.append(type(asyncio.get_running_loop()).__module__.partition(".")[0])
        return relay_outbox(*args, **options)

    monkeypatch.setattr(workers, "relay_outbox", recording)

    assert shop.cli("relay", "--once", *flags).code == 0
    assert loops == [loop]


def test_a_library_that_patches_asyncio_keeps_it(monkeypatch):
    monkeypatch.setitem(sys.modules, "nest_asyncio", object())

    assert loop_factory(Loop.AUTO) is None
    assert loop_factory(Loop.UVLOOP) is not None


def test_the_loop_policy_of_the_application_is_kept(monkeypatch):
    class Policy:
        pass

    monkeypatch.setattr(asyncio, "get_event_loop_policy", Policy)

    assert loop_factory(Loop.AUTO) is None


def test_a_missing_uvloop_is_an_error_only_if_it_was_asked_for(monkeypatch):
    monkeypatch.setitem(sys.modules, "uvloop", None)

    assert loop_factory(Loop.AUTO) is None
    with pytest.raises(CommandFailed, match="uvloop is not installed"):
        loop_factory(Loop.UVLOOP)
