"""A user's tests of the shop."""

import shop

from postroom.testing.fixtures import app_fixture, no_dual_writes  # noqa: F401 - a fixture

outbox = app_fixture(shop.app)


def test_an_order_is_billed(outbox, no_dual_writes, capsys):  # noqa: ARG001, F811
    shop.commit(lambda session: shop.app.put(session, shop.OrderPlaced("Łódź")))

    outbox.assert_put(shop.OrderPlaced("Łódź"))
    assert outbox.drain() == 1
    assert "billed Łódź" in capsys.readouterr().out
