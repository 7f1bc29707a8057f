"""The warning about a missing broker appears only if a message would go there."""

import pytest

from postroom import Postroom, Route
from postroom.operations import Operations
from tests.cli.conftest import postgresql  # noqa: F401
from tests.integrations.test_django import Site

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
