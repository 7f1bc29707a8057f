from fastapi.testclient import TestClient
from sqlalchemy import select

import payments
from billing import worker
from billing.database import Invoice
from messages import OrderPlaced
from postroom.testing.fixtures import app_fixture

outbox = app_fixture(worker.postroom)


def test_an_order_is_invoiced_and_charged(outbox, monkeypatch):
    monkeypatch.setattr(worker, "payments", TestClient(payments.api))
    with worker.postroom.begin() as session:
        worker.postroom.put(session, OrderPlaced("1", "ada", "DE", 1000))

    outbox.drain()

    with worker.postroom.begin() as session:
        assert session.scalars(select(Invoice.gross_cents)).all() == [1190]
    assert [charge.cents for charge in payments.charges.values()] == [1190]
