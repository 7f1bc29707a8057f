"""The probe of a Kafka cluster, when its caller gives up first."""

import asyncio
import socket

import pytest

from postroom.brokers.kafka import topics


async def test_an_admin_client_whose_probes_are_cancelled_is_replaced(monkeypatch):
    monkeypatch.setattr(topics, "_UNRESPONSIVE_AFTER", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        place = f"127.0.0.1:{silent.getsockname()[1]}"
        admin = topics.TopicAdmin({"bootstrap.servers": place, "log_level": 0}, place)
        clients = []

        for _ in range(2):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(admin.ping(3600), 0.05)
            clients.append(admin._client)
        await admin.close()

    assert clients[0] is not clients[1]
