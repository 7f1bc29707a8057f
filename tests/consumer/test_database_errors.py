"""A consumer that has started pauses on every database error, and resumes by itself."""

from contextlib import contextmanager
from datetime import timedelta

import psycopg
import pytest

from postroom import Backoff, events
from postroom.consumer.attempts import classification
from postroom.observe.health import Health
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import KINDS, SERVERS, postgresql_billing
from tests.support.hung_handlers import FAST, running
from tests.support.postgresql import database
from tests.support.servers import Server
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("server", SERVERS)
PROBE = Backoff(initial=timedelta(milliseconds=20), factor=1)
FAULTS = {
    "key": (
        "alter table postroom_inbox drop constraint postroom_inbox_pkey",
        "alter table postroom_inbox add primary key (consumer, message_key)",
    ),
    "table": (
        "alter table postroom_inbox rename to moved",
        "alter table moved rename to postroom_inbox",
    ),
}


@pytest.mark.soak_except(
    "async asyncpg", "async scoped session asyncpg", "psycopg", "session psycopg2"
)
@pytest.mark.parametrize("kind", KINDS)
async def test_read_only_connections_leave_the_pool(server, kind):
    with database(server.url) as url:
        async with postgresql_billing(kind, Server(server.name, url)) as billing:
            name = url.rpartition("/")[2]
            billing.query(f"alter database {name} set default_transaction_read_only = on")
            billing.query(
                "select pg_terminate_backend(pid) from pg_stat_activity "
                "where datname = current_database() and pid <> pg_backend_pid()"
            )
            await billing.publish(OrderPlaced("ann", 1))
            async with running(billing.consumer(probe=PROBE), billing.broker):
                await until(
                    lambda: any("read-only" in getattr(e, "error", "") for e in billing.events)
                )
                billing.query(f"alter database {name} reset default_transaction_read_only")
                assert await until(billing.effects) == [("ann", 1)]
            assert billing.count(events.HandlerFailed) == 0


@pytest.mark.soak_except("broker-key", "direct-table")
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("mode", ["direct", "broker", "store-first"])
async def test_a_schema_change_pauses_the_consumer(server, mode, fault):
    damage, repair = FAULTS[fault]
    health = Health()
    async with postgresql_billing("psycopg", server) as billing:
        consumer = billing.consumer(mode=mode, probe=PROBE, observers=[health], **FAST)
        async with running(consumer, billing.broker) as task:
            await until(lambda: billing.count(events.Subscribed))
            billing.query(damage)
            await billing.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2))
            await until(lambda: task.done() or "cannot write" in str(health.report().reasons))
            assert health.report().live
            billing.query(repair)
            await until(lambda: len(billing.effects()) == 2)
        assert billing.effects() == [("ann", 1), ("ann", 2)]
        assert billing.count(events.HandlerFailed) == billing.count(events.DeadLettered) == 0


@pytest.mark.parametrize("at_start", [True, False])
async def test_a_full_pooler_pauses_the_consumer(server, at_start):
    async with postgresql_billing("psycopg", server) as billing:
        real, full = billing.begin, at_start

        @contextmanager
        def begin():
            if full:
                raise psycopg.errors.InternalError_("Max client connections reached")
            with real() as connection:
                yield connection

        billing.begin = begin
        async with running(billing.consumer(probe=PROBE), billing.broker) as task:
            await until(lambda: at_start or billing.count(events.Subscribed))
            full = True
            await billing.publish(OrderPlaced("ann", 1))
            await until(lambda: task.done() or billing.count(events.ConsumerPaused) > 3)
            assert not task.done()
            full = False
            assert await until(billing.effects) == [("ann", 1)]
        assert billing.count(events.HandlerFailed) == 0


async def test_a_first_probe_that_was_idle_for_too_long_pauses_the_consumer(server):
    """As when the process is frozen while it starts."""
    async with postgresql_billing("psycopg", server) as billing:
        real, frozen = billing.begin, True

        @contextmanager
        def begin():
            if frozen:
                raise psycopg.errors.IdleInTransactionSessionTimeout("terminating connection")
            with real() as connection:
                yield connection

        billing.begin = begin
        async with running(billing.consumer(probe=PROBE), billing.broker) as task:
            await until(lambda: task.done() or billing.count(events.ConsumerPaused))
            assert not task.done()
            frozen = False
            await until(lambda: billing.count(events.Subscribed))


async def test_a_first_probe_that_times_out_pauses_the_consumer(server):
    """As with asyncpg's `command_timeout`, while a frozen process locks the probe's row."""
    async with postgresql_billing("psycopg", server) as billing:

        def begin():
            raise TimeoutError

        billing.begin = begin
        async with running(billing.consumer(probe=PROBE), billing.broker) as task:
            await until(lambda: task.done() or billing.count(events.ConsumerPaused))

            assert not task.done()


async def test_a_full_disk_under_the_handlers_table_counts_no_attempt(server, monkeypatch):
    monkeypatch.setattr(classification, "_MIN_SECONDS", 0)
    async with postgresql_billing("psycopg", server) as billing:
        billing.query(
            "create function no_space() returns trigger language plpgsql as "
            "$$ begin raise 'could not extend file' using errcode = 'disk_full'; end $$"
        )
        billing.query("create trigger no_space before insert on effect execute function no_space()")
        await billing.publish(OrderPlaced("ann", 1))
        async with running(billing.consumer(probe=PROBE), billing.broker):
            await until(lambda: billing.count(events.RolledBack) >= 8, within=20)
            billing.query("drop trigger no_space on effect")
            assert await until(billing.effects) == [("ann", 1)]
        assert billing.count(events.HandlerFailed) == 0
