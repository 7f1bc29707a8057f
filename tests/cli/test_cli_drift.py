"""`doctor` reports schema drift."""

import psycopg


def test_doctor_names_a_dropped_key_and_index(empty_shop, postgresql):
    environ = {"POSTROOM_STORE": postgresql, "POSTROOM_BROKER": "sqlite:///named.db"}
    empty_shop.cli("init", **environ)
    assert empty_shop.cli("doctor", **environ).code == 0
    with psycopg.connect(postgresql) as connection:
        connection.execute("alter table postroom_inbox drop constraint postroom_inbox_pkey")
        connection.execute("drop index postroom_outbox_ready")

    ended = empty_shop.cli("doctor", **environ)

    assert ended.code == 1
    assert "create unique index postroom_inbox_pkey" in ended.out
    assert "create index postroom_outbox_ready" in ended.out
