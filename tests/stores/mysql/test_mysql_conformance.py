"""The MySQL store passes the conformance suite, on MySQL and on MariaDB."""

import pytest

from postroom.testing.conformance.store_suite import StoreSuite
from tests.stores.concurrent_prunes import ConcurrentPruneTests
from tests.stores.listing import ListTests
from tests.stores.mysql.fixtures import SERVERS, Hooks
from tests.stores.resolved_dead_rows import IdleDeadRowTests
from tests.stores.several_waiters import SeveralWaiterTests
from tests.support.mysql import database


class TestMysqlStore(
    Hooks,
    ConcurrentPruneTests,
    ListTests,
    IdleDeadRowTests,
    SeveralWaiterTests,
    StoreSuite,
):
    @pytest.fixture(autouse=True, params=SERVERS)
    def _database(self, request, empty_tables):
        if "stage" in request.fixturenames:
            self.url = empty_tables(request.param)
            yield
        else:
            with database(request.param.url) as self.url:
                yield
