"""The warning about a missing broker appears only if a message would go there."""

import sys

import psycopg
import pytest

from postroom import Postroom, Route, Settings, events
from postroom.operations import Operations
from postroom.outboxes import Outboxes
from tests.cli.conftest import empty_shop, postgresql  # noqa: F401
from tests.support.django_site import Site
from tests.support.waiting import until

# ruff: noqa: F811
pytestmark = pytest.mark.soak
ROUTES = [{"name": name, "types": [name], "consumers": [name]} for name in ("mail", "search")]
TASKS = {"default": {"BACKEND": "postroom.integrations.django.tasks.PostroomBackend"}}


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


async def test_local_routes_warn_once_a_message_misses_them(postgresql, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    routes = [Route(name="mail", types=("mail",), consumers=("mail",))]
    async with Postroom.from_url(postgresql, routes=routes) as app:
        await app.store.migrate()
        for kind in ("mail", "other"):
            with app.begin() as session:
                app.put(session, {}, type=kind)
            for report in (await Operations(app).status(), await Operations(app).checks()):
                assert ("no broker is configured" in str(report)) == (kind == "other")
        session.get_bind().dispose()


def test_the_log_warns_at_the_first_publish(empty_shop, postgresql):
    (empty_shop.path / "only_jobs.py").write_text(
        "from postroom import Postroom\n"
        f"app = Postroom.from_url({postgresql!r})\n"
        "app.consumer('jobs', broker=None).on('postroom:jobs:job')(lambda message: None)"
    )
    empty_shop.cli("--app=only_jobs:app", "init")
    app = sys.modules["only_jobs"].app
    for kind in ("postroom:jobs:job", "other"):
        with app.begin() as session:
            app.put(session, {}, type=kind)
        result = empty_shop.cli("--app=only_jobs:app", "run", "--until-empty")
        assert (result.code, "no broker is configured" in result.err) == (0, kind == "other")
    session.get_bind().dispose()
    del sys.modules["only_jobs"]


async def test_many_outboxes_warn_at_the_first_publish(postgresql, tmp_path, monkeypatch):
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
            await until(lambda: has_seen(events.Sent))

    assert str(observed).count("no broker is configured") == 1
