"""A FastAPI service on an async engine, with its workers, probes and console in one process.

docs/guides/fastapi.md: "`Lifespan` runs your tasks, the relay and your consumers inside the web
process, and serves health and metrics."
docs/guides/fastapi.md: "`relay=False` and `consume=False` leave the relay and the consumers,
respectively, to another process."
docs/guides/fastapi.md: "The relay then has five seconds to send what the process has put."
docs/reference/api.md: "`correlation-id` is that message's correlation id, or else its id."
docs/guides/consumers.md: "A `put`, `cancel` or `move` that is not awaited fails the attempt."
docs/guides/console.md: "A `viewer`, the default role, sees every page. Only an `operator` can act,
and is audited as `web:NAME`."
docs/guides/console.md: "Every page needs credentials and an allowed `Host`, and forms need a CSRF
token."

Expected output:

    AsyncSession shop.order-billed 42 request-1 ada
    caused by the order: True
    /live: 200
    /health: 200
    dead: inbox:billing not-awaited ; bills: ['42']
    postroom_dead_lettered_total{consumer="billing"} 1.0
    postroom_handled_total{consumer="billing"} 1.0
    postroom_handled_total{consumer="mail"} 1.0
    postroom_handled_total{consumer="tasks"} 1.0
    postroom_sent_total{route="default"} 3.0
    console, anonymous: 403
    another host: 400
    viewer: 200 True False
    framing is forbidden: True
    discard, viewer: 403
    discard, no token: 403
    audit: web:ada discard 1
    consume=False: ['sent'] workers: 0
    relay=False, one consumer: ['ready'] {'billing'}
    in a harness: [OrderPlaced(order_id='43', card='4242-4242')] [] 3 ['43']
    a sync handler on an async engine: SettingsError
"""

import asyncio
import re
from contextlib import asynccontextmanager
from dataclasses import replace
from html import unescape

import httpx
from fastapi import FastAPI
from prometheus_client import CollectorRegistry
from pydantic import BaseModel
from shell import DEADLINE, eventually, sql
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from postroom import Postroom, Query, State, message
from postroom.errors import SettingsError
from postroom.integrations.asgi import Lifespan
from postroom.operations import Monitor, Operations
from postroom.testing.harness import Harness
from postroom.web import Console, User


@message("shop.order-placed", key="order_id")
class OrderPlaced(BaseModel):
    order_id: str
    card: str = "4242-4242"


@message("shop.order-billed", key="order_id")
class OrderBilled(BaseModel):
    order_id: str


def authorize(request):
    users = {"ada": User("ada", role="operator"), "bob": User("bob")}
    return users.get(request.headers.get("x-user"))


class Service:
    def __init__(self, name):
        self.path = f"{name}.db"
        sql(self.path, "create table bills (id)")
        self.engine = create_async_engine(f"sqlite+aiosqlite:///{self.path}")
        app = self.postroom = Postroom.from_engine(
            self.engine, broker=f"sqlite:///{name}-broker.db"
        )
        self.billing = app.consumer("billing", errors={Exception: "dead"})
        self.mail = app.consumer("mail")
        self.seen = []

        @self.billing.on(OrderPlaced)
        async def bill(order, context):
            self.session_class = type(context.connection).__name__
            insert = text("insert into bills values (:id)")
            await context.connection.execute(insert, {"id": order.order_id})
            putting = context.put(OrderBilled(order_id=order.order_id))
            if order.order_id != "not-awaited":
                await putting

        @self.mail.on(OrderBilled)
        async def confirm(_order, context):
            self.seen.append(context.message)
            await welcome.defer(context, "ada")

        @app.task
        def welcome(name: str):  # a plain function without a context needs no async engine
            self.seen.append(name)

    async def place(self, order_id, *, commit=True, **options):
        async with AsyncSession(self.engine) as session:
            (sent,) = self.postroom.put(session, OrderPlaced(order_id=order_id), **options)
            await (session.commit() if commit else session.rollback())
        return sent

    @asynccontextmanager
    async def served(self, *consumers, **options):
        monitor = Monitor(self.postroom, registry=CollectorRegistry())
        lifespan = Lifespan(self.postroom, *consumers, monitor=monitor, **options)
        console = Console(
            self.postroom,
            authorize=authorize,
            redact=lambda shown, _user: replace(shown, payload=b'"redacted"'),
            allowed_hosts=["*.example.com"],
        )
        api = FastAPI(lifespan=lifespan)
        api.mount("/postroom", lifespan.routes)
        api.mount("/console", console)

        @api.post("/orders/{order_id}")
        async def place(order_id: str):
            return (await self.place(order_id, headers={"correlation-id": "request-1"})).id

        await self.postroom.store.open()
        await self.postroom.store.migrate()
        await self.postroom.store.close()
        transport = httpx.ASGITransport(api)
        client = httpx.AsyncClient(transport=transport, base_url="https://ops.example.com")
        async with lifespan(api), console.running(), client:
            yield client
        await self.engine.dispose()

    def states(self):
        return sql(self.path, "select state from postroom_outbox where route = 'default'")


async def is_ready(client):
    return (await client.get("/postroom/ready")).status_code == 200


async def report_probes(client):
    async def is_healthy():
        return (await client.get("/postroom/health")).json()["status"] == "healthy"

    await eventually(is_healthy)
    for route in ["live", "health"]:
        print(f"/{route}:", (await client.get(f"/postroom/{route}")).status_code)


async def report_console(service, client, dead):
    async def status(path, **headers):
        return (await client.get(f"/console{path}", headers=headers)).status_code

    print("console, anonymous:", await status("/"))
    client.headers["x-user"] = "bob"
    print("another host:", await status("/", host="other.test"))
    page = await client.get(f"/console/message?id={dead.message.id}")
    print("viewer:", page.status_code, "redacted" in page.text, "4242-4242" in page.text)
    print(
        "framing is forbidden:", "frame-ancestors 'none'" in page.headers["content-security-policy"]
    )
    client.headers["x-user"] = "ada"
    preview = await client.get("/console/preview?action=discard&route=inbox:billing")
    fields = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', preview.text)
    form = {name: unescape(value) for name, value in fields}
    for title, user, changes in [("viewer", "bob", {}), ("no token", "ada", {"csrf": ""})]:
        response = await client.post(
            "/console/apply", data=form | changes, headers={"x-user": user}
        )
        print(f"discard, {title}:", response.status_code)
    await client.post("/console/apply", data=form)
    (record,) = await eventually(Operations(service.postroom).audit)
    print("audit:", record.actor, record.action, record.count)


async def whole_service():
    service = Service("shop")
    async with service.served() as client:
        await eventually(lambda: is_ready(client))
        await service.place("rolled back", commit=False)
        cause = (await client.post("/orders/42")).json()
        await eventually(lambda: len(service.seen) == 2)
        billed, name = service.seen
        print(
            service.session_class, billed.type, billed.key, billed.headers["correlation-id"], name
        )
        print("caused by the order:", billed.headers["causation-id"] == cause)
        await report_probes(client)

        await service.place("not-awaited")
        dead_rows = Query(states=[State.DEAD])
        (dead,) = await eventually(lambda: service.postroom.store.find(dead_rows, limit=9))
        print(
            "dead:",
            dead.route,
            dead.message.key,
            "; bills:",
            await asyncio.to_thread(sql, service.path, "select id from bills"),
        )

        async def series():
            lines = (await client.get("/postroom/metrics")).text.splitlines()
            names = (
                "postroom_handled_total",
                "postroom_dead_lettered_total",
                "postroom_sent_total",
            )
            counted = sorted(
                line for line in lines if line.startswith(names) and line[-4:] != " 0.0"
            )
            return len(counted) == 5 and any(line.endswith(" 3.0") for line in counted) and counted

        print(*await eventually(series), sep="\n")
        await report_console(service, client, dead)


async def parts():
    service = Service("relay-only")
    async with service.served(consume=False) as client:
        await eventually(lambda: is_ready(client))
        await service.place("1")
    status = sql(service.path, "select count(*) from postroom_worker")
    print("consume=False:", service.states(), "workers:", *status)

    service = Service("consumers-only")
    async with service.served(service.billing, relay=False) as client:
        await service.place("1")
        await eventually(lambda: is_ready(client))
        names = {worker.consumer for worker in await eventually(service.postroom.store.workers)}
    print("relay=False, one consumer:", service.states(), names)


async def in_a_test():
    service = Service("tested")
    with Harness(service.postroom) as outbox:
        async with service.served() as client:
            await client.post("/orders/43")
            print("in a harness:", outbox.events, service.seen, end=" ")
            print(await outbox.drain_async(), sql(service.path, "select id from bills"))


async def mixed_handlers():
    service = Service("mixed")
    sync = service.postroom.consumer("sync")
    sync.on(OrderPlaced)(lambda _order, _context: None)
    async with service.postroom as app:
        await app.store.migrate()
        try:
            await asyncio.wait_for(app.run_consumer(sync, asyncio.Event()), DEADLINE)
        except SettingsError:
            print("a sync handler on an async engine: SettingsError")
    await service.engine.dispose()


for part in [whole_service, parts, in_a_test, mixed_handlers]:
    asyncio.run(part())
