"""Another program has put a row in a lane that is not its key's."""

import re

import pytest
import sqlalchemy as sa

from postroom import Postroom, Query, State
from postroom.desk.desk import Desk
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until


@pytest.fixture(params=[None, *needed(postgresql_servers()[:1], "PostgreSQL")])
def url(request, tmp_path):
    if request.param is None:
        yield f"sqlite:///{tmp_path}/shop.db"
    else:
        with database(request.param.url) as url:
            yield url


async def test_it_is_dead_until_its_lane_is_corrected(url):
    app = Postroom.from_url(url, broker="memory:", engine_options={"poolclass": sa.NullPool})
    handled = []

    @app.consumer("billing").on("paid", into=dict)
    def bill(payment):
        handled.append(payment["number"])

    def put(number):
        with app.begin() as session:
            app.put(session, {"number": number}, type="paid", key="order-1", id=str(number))

    def set_lane(lane):
        with app.begin() as session:
            session.execute(
                sa.text("update postroom_outbox set lane = :lane where id = '1'"),
                {"lane": int(lane)},
            )

    def rows(state):
        return app.store.find(Query(states=[state]), limit=9)

    async with app:
        await app.store.migrate()
        put(1)
        set_lane(0)
        async with app.running_consumer(app.consumers[0]), app.running_relay():
            [dead] = await until(lambda: rows(State.DEAD))
            put(2)
            await until(lambda: rows(State.HELD), within=10)
            set_lane(re.search(r"`lane` to (\d+)", dead.error)[1])
            await Desk(app.store).replay(Query(states=[State.DEAD]))
            await until(lambda: len(handled) == 2)

    assert handled == [1, 2]
