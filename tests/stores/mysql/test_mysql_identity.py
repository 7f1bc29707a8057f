"""Only another writable server counts as a failover."""

from datetime import timedelta

import pytest

from postroom.events.observers import Observers
from postroom.lab.servers.proxy import Proxy
from postroom.operations.status.failover import failover_notices
from postroom.relay.server_watch import ServerWatch
from postroom.stores.mysql import MysqlStore
from tests.stores.mysql.fixtures import FLAVOURS, own_server, script, stage_on
from tests.support.mysql import query
from tests.support.waiting import until

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(300),
    pytest.mark.parametrize("flavour", FLAVOURS),
]

REPLICATE = {
    "mysql": "change replication source to source_host = '127.0.0.1', source_port = {}, "
    "source_user = 'admin', source_password = 'loopback-only', get_source_public_key = 1",
    "mariadb": "change master to master_host = '127.0.0.1', master_port = {}, "
    "master_user = 'admin', master_password = 'loopback-only'",
}


def restart(server, **settings):
    server.stop()
    server.settings |= {name.replace("_", "-"): value for name, value in settings.items()}
    server.start()


def watch(store, warnings):
    observers = Observers([warnings.append])
    return ServerWatch(store, observers, lease=timedelta(seconds=1), consumer="billing")


async def test_a_new_id_and_a_reader_are_no_failover_but_a_promotion_is(flavour):
    replicating = {"log_bin": "binlog", "server_id": "9", "log_slave_updates": "ON"}
    with (
        own_server(flavour, settings={"log_bin": "binlog", "server_id": "1"}) as primary,
        own_server(flavour, settings=replicating) as replica,
        Proxy("127.0.0.1", primary.port) as proxy,
    ):
        script(primary.url, MysqlStore(primary.url).schema())
        async with stage_on(primary.url.replace(str(primary.port), str(proxy.port))) as stage:
            store, warnings = stage.store, []
            running = watch(store, warnings)
            await running.check(max_age=0)

            for server_id, process in [("2", running), ("3", watch(store, warnings))]:
                restart(primary, server_id=server_id)
                assert await failover_notices(store, None) == []
                await process.check(max_age=0)
            await running.check(max_age=0)

            assert warnings == []
            records = query(primary.url, "select server, previous from postroom_server")
            assert records == [(running.server.encode(), None)]
            assert running.server.startswith("server 3")

            script(primary.url, "create table replicated (id int primary key)")
            script(replica.url, REPLICATE[flavour].format(primary.port) + "; start replica")
            await until(lambda: query(replica.url, "show tables like 'replicated'"))
            script(replica.url, "stop replica; reset replica all")
            restart(replica, innodb_read_only="ON")
            proxy.redirect(replica.port)
            assert await store.server(max_age=0) == running.server

            restart(replica, innodb_read_only="OFF", log_slave_updates="OFF")
            await running.check(max_age=0)

            assert "server has changed from server 3" in warnings[0].problem
            assert await failover_notices(store, None)
