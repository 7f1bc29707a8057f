from fastapi.testclient import TestClient

from messages import OrderPlaced
from postroom.testing.fixtures import app_fixture
from shop.api import api, postroom

outbox = app_fixture(postroom)
client = TestClient(api)
ORDER = {"customer": "ada", "country": "DE", "net_cents": 1000}


def test_a_repeated_request_announces_one_order(outbox):
    client.put("/orders/1", json=ORDER)
    client.put("/orders/1", json=ORDER)

    assert outbox.one(OrderPlaced) == OrderPlaced("1", "ada", "DE", 1000)
    outbox.assert_declared()
