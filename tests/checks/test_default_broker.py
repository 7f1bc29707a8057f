"""A database server has no default broker, which matters only if a message would go there."""

import re

import psycopg
import pytest
from sqlalchemy import NullPool

from postroom import Postroom, Route, Settings, State, events
from postroom.errors import SettingsError
from postroom.operations import Operations
from postroom.outboxes import Outboxes
from postroom.store import Query
from tests.cli.conftest import empty_shop, postgresql  # noqa: F401
from tests.support.django_site import Site
from tests.support.waiting import until

# ruff: noqa: F811
ROUTES = [{"name": name, "types": [name], "consumers": [name]} for name in ("mail", "search")]
TASKS = {"default": {"BACKEND": "postroom.integrations.django.tasks.PostroomBackend"}}


@pytest.mark.soak
@pytest.mark.parametrize(
    ("settings", "warns"),
    [
        ({"POSTROOM": {"celery": "worker:app"}}, False),
        ({"POSTROOM": {"routes": ROUTES}}, False),
        ({"POSTROOM": {}, "TASKS": TASKS}, False),
        ({"POSTROOM": {"routes": [*ROUTES, {"name": "events"}]}}, True),
        ({"POSTROOM": {"routes": ROUTES, "consumers": ["shop.billing:billing"]}}, True),
    ],
)
def test_djangos_check(tmp_path, settings, warns):
    databases = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "a"}}
    site = Site(tmp_path, ROOT_URLCONF=None, DATABASES=databases, **settings)
    (tmp_path / "worker.py").write_text("import celery\napp = celery.Celery(broker='memory://')")

    assert ("W002" in site.manage("check")) == warns


async def test_local_routes_have_a_problem_once_a_message_misses_them(
    postgresql, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    routes = [Route(name="mail", types=("mail",), consumers=("mail",))]
    async with Postroom.from_url(postgresql, routes=routes) as app:
        await app.store.migrate()
        for kind in ("mail", "other"):
            with app.begin() as session:
                app.put(session, {}, type=kind)
            for report in (
                (await Operations(app).status()).problems,
                await Operations(app).checks(),
            ):
                assert ("no broker is configured" in str(report)) == (kind == "other")
        session.get_bind().dispose()


async def test_a_consumer_is_refused_with_the_line_that_keeps_the_file(
    postgresql, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    handled = []

    def release(**options):
        app = Postroom.from_url(postgresql, engine_options={"poolclass": NullPool}, **options)

        @app.consumer("billing").on("ordered", into=dict)
        def bill(order):
            handled.append(order)

        return app

    async with release(broker="sqlite:///postroom-broker.db") as before:
        await before.store.migrate()
        with before.begin() as session:
            before.put(session, {"order": 7}, type="ordered")
        async with before.running_relay():
            await until(lambda: before.store.find(Query(states=[State.SENT]), limit=1))
    async with release() as app:
        with pytest.raises(SettingsError, match="no broker is configured"):
            app.relay()
        with pytest.raises(SettingsError, match="no broker is configured") as refusal:
            await app.run_consumer(app.consumers[0])
    url = re.search(r'broker = "(.+)"', str(refusal.value))[1]
    monkeypatch.chdir(tmp_path.parent)
    async with release(broker=url) as app, app.running_consumer(app.consumers[0]):
        await until(lambda: handled)

    assert handled == [{"order": 7}]


@pytest.mark.parametrize("command", ["relay", "run"])
def test_a_command_that_only_relays_is_refused(empty_shop, postgresql, command):
    assert empty_shop.cli("init", POSTROOM_STORE=postgresql).code == 0

    result = empty_shop.cli(command, "--until-empty", POSTROOM_STORE=postgresql)

    assert result.code != 0
    assert "no broker is configured" in result.err
    assert not list(empty_shop.path.glob("*.db"))


@pytest.mark.parametrize("has_file", [False, True])
async def test_tasks_run_while_a_stray_message_waits(postgresql, tmp_path, monkeypatch, has_file):
    monkeypatch.chdir(tmp_path)
    if has_file:
        (tmp_path / "postroom-broker.db").touch()
    observed, calls = [], []
    options = {"poolclass": NullPool}
    app = Postroom.from_url(postgresql, engine_options=options, observers=[observed.append])

    @app.task(name="mail")
    def mail():
        calls.append(1)

    async with app:
        await app.store.migrate()
        with app.begin() as session:
            app.put(session, {}, type="stray")
        async with app.running_relay(), app.running_consumer(app.consumers[0]):
            await until(lambda: "no broker is configured" in str(observed))
            with app.begin() as session:
                mail.defer(session)
            await until(lambda: calls)
        [stray] = await app.store.find(Query(route="default"), limit=2)

    assert (stray.state, stray.attempts) == (State.READY, 0)
    assert (tmp_path / "postroom-broker.db").exists() == has_file


@pytest.mark.soak
async def test_many_outboxes_pause_at_the_first_publish(postgresql, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    routes = (Route(name="mail", types=("mail",), consumers=("mail",)),)
    settings, observed = Settings(outboxes={"acme": postgresql}, routes=routes), []

    def has_seen(kind):
        return any(isinstance(event, kind) for event in observed)

    async with Outboxes(settings, observers=[observed.append]) as outboxes, outboxes["acme"] as app:
        await app.store.migrate()
        async with outboxes.running_relay():
            await until(lambda: outboxes.health.report().ready)
            assert "no broker is configured" not in str(observed)

            with psycopg.connect(postgresql) as connection, connection.transaction():
                app.put(connection, {}, type="other")
            await until(lambda: has_seen(events.Paused))

    assert "no broker is configured" in str(observed)
    assert not has_seen(events.Sent)
