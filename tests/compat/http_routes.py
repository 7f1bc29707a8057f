"""Request every HTTP route, and describe each response as a space-separated set of facts."""

import asyncio
import json
from contextlib import chdir

import httpx
from flask import Flask
from prometheus_client import CollectorRegistry

from postroom import Postroom, Settings
from postroom.integrations.asgi import Lifespan
from postroom.operations import Monitor
from postroom.web import Console, User
from tests.compat import data, running, webhooks
from tests.compat.outputs import fill, fill_with_workers, keys
from tests.web.visitor import Page, visiting

PROBES = ("/health", "/ready", "/live", "/metrics")
# `@name` is the id of that message. Each filter changes the number of listed messages.
CONSOLE_PAGES = """
    / /doctor /audit /audit?page=2 /held /held?route=default /scheduled /scheduled?key=none
    /search /search?q=Köln /search?id=@dead /search?key=Köln /search?type=none /search?state=dead
    /search?route=inbox:billing /search?correlation=none /search?since=1s /search?until=1d
    /dead /dead?key=ключ /dead?type=none /dead?route=default /dead?since=1s /dead?page=2
    /message?id=@dead /preview?action=replay /preview?action=discard&route=default&id=@dead
    /preview?action=release /preview?action=retry
    /counts /reconcile /pause?route=default /resume?route=inbox:billing
    /static/console.css /static/console.js /static/icon.svg
"""


def facts(response):
    media_type = response.headers["content-type"].partition(";")[0]
    document = json.loads(response.text) if media_type == "application/json" else {}
    return f"status={response.status_code} {media_type} {keys(document)}".strip()


def console(folder):
    """Links to these pages are in users' runbooks, alerts and bookmarks."""
    ids = [data.message(name).id for name in (*data.ROWS, "scheduled")]

    def describe(response):
        shown = sum(message_id in response.text for message_id in ids)
        return f"{facts(response)} messages={shown}"

    async def visit():
        await fill()
        postroom = Postroom(Settings())
        app = Console(postroom, authorize=lambda _request: User("Zoë", role="operator"))
        responses = {}
        async with postroom, visiting(app) as visitor:
            for page in CONSOLE_PAGES.split():
                url = page.replace("@dead", data.message("dead").id)
                responses[f"GET {page}"] = describe(await visitor.client.get(url))
            form = Page(await visitor.client.get("/preview?action=replay&route=default"))
            applied = await visitor.client.post("/apply", data=form.fields)
            responses["POST /apply"] = facts(applied)
            audit = await visitor.client.get("/audit")
            responses["POST /apply"] += f" audited={'web:Zoë' in audit.text}"
            responses["GET /progress"] = facts(await visitor.client.get(progress_url(applied)))
            for action in ("pause", "resume"):
                form = Page(await visitor.client.get(f"/{action}?route=default"))
                response = await visitor.client.post(form.action, data=form.fields)
                paused = bool(await postroom.store.pauses())
                responses[f"POST /{action}"] = f"{facts(response)} paused={paused}"
            response = await visitor.client.post("/reconcile", data={"csrf": form.fields["csrf"]})
            responses["POST /reconcile"] = facts(response)
        return responses

    with chdir(folder):
        return asyncio.run(visit())


def worker_pages(folder):
    """The console's pages for running attempts and periodic tasks."""
    message_id = running.LONG.id
    pages = ("/workers", f"/cancel?id={message_id}&consumer=billing")
    forms = (
        "/trigger?task=close_day&consumer=tasks",
        "/pause?route=periodic:tasks:close_day",
        "/resume?route=periodic:tasks:close_day",
    )

    async def visit():
        await fill_with_workers()
        postroom = Postroom(Settings(broker="memory:"))
        app = Console(postroom, authorize=lambda _request: User("Zoë", role="operator"))
        responses = {}
        async with postroom, visiting(app) as visitor:
            for url in pages:
                response = await visitor.client.get(url)
                responses[f"GET {url}"] = f"{facts(response)} listed={'export' in response.text}"
            for url in forms:
                form = Page(await visitor.client.get(url))
                response = await visitor.client.post(form.action, data=form.fields)
                actions = [f"audited={record.action}" for record in await postroom.desk.audit()]
                responses[f"POST {url}"] = " ".join([facts(response), *sorted(actions)])
            # The request would wait for the busy worker's answer until its timeout.
            busy, stopped = running.workers(await postroom.store.now())
            await postroom.store.record_worker(stopped, forget=[busy.name])
            url = f"/cancel?id={data.message('same-key').id}&consumer=billing"
            response = await visitor.client.post(url, data={"csrf": form.fields["csrf"]})
            responses[f"POST {url}"] = facts(response)
        return responses

    with chdir(folder):
        return asyncio.run(visit())


def progress_url(applied):
    urls = [value for _, attributes in Page(applied).elements for value in attributes.values()]
    return next((url for url in urls if url and "progress?id=" in url), "/progress")


def probes(_folder):
    """The same four routes on Postroom's own server, and mounted in an ASGI application."""

    def monitored():
        postroom = Postroom(Settings(store="memory:", broker="memory:"))
        return postroom, Monitor(postroom, registry=CollectorRegistry())

    async def request():
        postroom, monitor = monitored()
        async with (
            postroom,
            monitor.running("127.0.0.1:0") as url,
            httpx.AsyncClient(base_url=url, trust_env=False) as client,
        ):
            responses = {f"Monitor GET {path}": facts(await client.get(path)) for path in PROBES}
        postroom, monitor = monitored()
        lifespan = Lifespan(postroom, relay=False, monitor=monitor)
        async with lifespan(), visiting(lifespan.routes) as visitor, asyncio.timeout(60):
            while (await visitor.client.get("/ready")).status_code == 503:
                await asyncio.sleep(0.01)
            for path in PROBES:
                responses[f"Lifespan GET {path}"] = facts(await visitor.client.get(path))
        return responses

    return asyncio.run(request())


def webhook_receiver(folder):
    """A sender decides by the status whether it sends a webhook again."""

    async def request():
        responses = {}
        async with data.application(folder / "store.db") as (app, begin):
            receiver = webhooks.receiver(app, begin, "standard", [], max_body_bytes=1000)
            flask = Flask("shop")
            flask.add_url_rule("/", view_func=receiver.flask_view, methods=["POST", "PUT"])
            async with visiting(receiver) as visitor:
                for subject, (method, headers, body) in webhooks.trial_requests().items():
                    reply = await visitor.client.request(method, "/", headers=headers, content=body)
                    responses[f"ASGI {subject}"] = facts(reply)
                    reply = flask.test_client().open("/", method=method, headers=headers, data=body)
                    responses[f"Flask {subject}"] = facts(reply)
        return responses

    return asyncio.run(request())


SOURCES = {source.__name__: source for source in (console, worker_pages, probes, webhook_receiver)}
