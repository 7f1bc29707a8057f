"""Notifications are lost on reconnect and on silent drops.

The relay polls seldom, its listener is ended by the server or cut off without a word, and a
message is committed meanwhile. It must be published by the next poll at the latest; and once the
listener is back, wake-ups work again.
"""

from urllib.parse import urlsplit

import pytest

from postroom.lab.servers.proxy import Proxy
from postroom.stores.postgresql import listener as listener_module
from tests.support.postgresql import sandbox
from tests.support.servers import Server
from tests.system.field.conftest import SERVERS
from tests.system.field.relaying import relaying

POLL = 4.0


@pytest.mark.parametrize("server", SERVERS)
async def test_listener_ended(server: Server) -> None:
    with sandbox(server.url) as place:
        async with relaying(place, server.url, poll=3600) as relay:
            listener = await relay.listener()
            for number in range(3):
                assert place.query("select pg_terminate_backend(%s)", listener) == [(True,)]
                relay.commit(f"without {number}")
                assert await relay.sent() == f"without {number}"
                listener = await relay.listener(but=listener)
            await relay.asleep()

            relay.commit("heard")

            assert await relay.sent() == "heard"


@pytest.mark.parametrize("server", SERVERS)
async def test_silent_wire(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener_module, "HEARTBEAT_INTERVAL", 0.2)
    monkeypatch.setattr(listener_module, "REPLY_TIMEOUT", 1.0)
    address = urlsplit(server.url)
    with sandbox(server.url) as place, Proxy(address.hostname or "", address.port or 5432) as proxy:
        through = address._replace(netloc=f"{address.username}@127.0.0.1:{proxy.port}").geturl()
        async with relaying(place, through, poll=POLL) as relay:
            proxy.silence()
            relay.commit("not heard")
            await relay.deaf()
            proxy.restore()

            assert await relay.sent() == "not heard"
