"""The console in other applications, and with many outboxes."""

import runpy

import pytest
from fastapi import FastAPI
from litestar import Litestar, asgi
from starlette.applications import Starlette
from starlette.routing import Mount

from postroom import Message, Outboxes, Postroom, Settings
from postroom.connections import run, sqlite3_transactions
from postroom.store import Kept
from postroom.store.outcome import Dead
from tests.support.asgi import TestClient
from tests.support.manual import blocks
from tests.web.visitor import console_of, visiting


def in_fastapi(console):
    app = FastAPI()
    app.mount("/ops/dead", console)
    return app


def nested(console):
    return Starlette(routes=[Mount("/ops", routes=[Mount("/dead", console)])])


def in_litestar(console):
    handler = asgi("/ops/dead", is_mount=True, copy_scope=True)(console.routes)
    return Litestar([handler], logging_config=None)


@pytest.mark.parametrize(
    ("mount", "root_path"),
    [(in_fastapi, ""), (in_fastapi, "/proxy"), (nested, ""), (in_litestar, "")],
)
async def test_it_works_under_any_path(system, mount, root_path):
    (dead,) = await system.dead()
    base = f"http://127.0.0.1{root_path}/ops/dead"

    async with visiting(mount(console_of(system.postroom)), root_path=root_path) as visitor:
        overview = await visitor.get(base)
        (style,) = (one["href"] for _, one in overview.elements if one.get("rel") == "stylesheet")
        await visitor.get(overview.response.url.join(style))
        page = await visitor.get(f"{base}/message/?id={dead}")
        await visitor.submit(await visitor.follow(page, "Discard"))

    assert overview.link("Dead letters") == f"{base}/dead"
    assert len(await system.operations.audit()) == 1


def test_as_the_outermost_application_it_opens_postroom(system):
    console = console_of(Postroom(system.postroom.settings))
    with TestClient(console, base_url="http://localhost") as client:
        assert "Healthy" in client.get("/").text


async def test_a_postroom_that_is_not_open_is_explained(system):
    async with visiting(console_of(Postroom(system.postroom.settings))) as visitor:
        assert "async with" in (await visitor.get("dead", status=503)).text


async def test_the_application_of_the_guide(system, monkeypatch):
    (dead,) = await system.dead(payload=b'{"card": "card-number", "cents": 990}'.ljust(2000))
    (program,) = (one for one in blocks("docs/guides/console.md") if one.title == "ops.py")
    (system.path / "ops.py").write_text(program.text)
    monkeypatch.chdir(system.path)
    monkeypatch.setenv("PROXY_SECRET", "secret")
    names = runpy.run_path("ops.py")
    user = {"x-proxy-secret": "secret", "x-user": "alice"}

    app = names["app"]

    async with names["lifespan"](app), visiting(app, "https://ops.example.com") as visitor:
        await visitor.get("console/", status=403)
        visitor.client.headers.update(user)
        page = await visitor.get("console/message", id=dead)
        await visitor.get("console/preview", action="replay", status=403)
        visitor.client.headers["x-groups"] = "staff,on-call"
        await visitor.get("console/preview", action="replay")

    assert '"card": "***", "cents": 990' in page.text
    assert "Secure" in page.response.headers["set-cookie"]


async def test_many_outboxes(tmp_path):
    urls = {name: f"sqlite:///{tmp_path}/{name}.db" for name in ("acme", "globex")}
    message = Message(type="order", payload=b"{}")
    settings = Settings(
        outboxes=urls | {"gone": f"sqlite:///{tmp_path}/no/such.db"}, broker="memory:"
    )

    async with Outboxes(settings) as outboxes, visiting(console_of(outboxes)) as visitor:
        for name in urls:
            store = (await outboxes.open(name)).store
            await store.migrate()
            with sqlite3_transactions(tmp_path / f"{name}.db")() as connection:
                run(connection, store.keep([Kept("billing", message, Dead(name, blocks=False))]))

        overview = await visitor.get("")
        dead = await visitor.get(overview.link_of("Outbox acme: consumer billing: 1 dead"))
        await visitor.submit(await visitor.follow(dead, "Discard"))
        choice = await visitor.get("dead", type="order")

        assert "gone unhealthy cannot be read" in overview.text
        assert "Degraded Outbox gone:" in overview.text
        assert "Dead letters ≥ 2" in overview.text
        assert not (await visitor.follow(choice, "acme")).picks
        assert (await visitor.follow(choice, "globex")).picks
        assert "Unhealthy" in (await visitor.follow(overview, "gone")).text
        assert "Dead letters 1" in (await visitor.follow(overview, "globex")).text
        await visitor.get("dead", outbox="gone", status=503)
        await visitor.get("dead", outbox="initech", status=404)
