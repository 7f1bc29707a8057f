"""The order of middleware and of worker lifespans, and what an error in one does.

docs/reference/handlers.md: "The application's middleware wraps the consumer's. Within each, the
first one registered is outermost."
docs/reference/handlers.md: "Middleware can replace a handler's exception but not suppress it"
docs/reference/handlers.md: "does not run for a duplicate."
docs/reference/handlers.md: "Around a batch handler, middleware runs once and gets the batch's
context, which has `each` in place of `message`."
docs/guides/middleware.md: "An exception, before or after the `yield`, fails the attempt and rolls
it back."
docs/reference/handlers.md: "Several lifespans start in the order of their declaration, and stop in
reverse."
docs/reference/events.md: "An exception in an observer is logged and ignored."

Expected output:

    done a1( a2( c1( c2( bill:acme )c2 )c1 )a2 )a1
    observers: first second ; logged: True
    duplicate without steps: True
    before: ran=False DeadLettered OSError
    after: ran=True DeadLettered OSError
    suppressed: ran=True DeadLettered KeyError
    replaced: ran=True DeadLettered IndexError
    committed: ['fine']
    dead: 4
    client( pool:own_thread=True( a1( a2( each=3,message=False lines=[1, 2, 3] )a2 )a1 )pool )client
    client( pool:own_thread=True( a1( a2( connection=False send )a2 )a1 )pool )client
"""

import asyncio
import threading
from contextlib import contextmanager, suppress
from contextvars import ContextVar

from shell import eventually, logged, sql
from sqlalchemy import text

from postroom import Message, Postroom, Query, Route, State, events, worker_lifespan
from postroom.testing.delivering import deliver

steps, failures, observed = [], [], []
tenant = ContextVar("tenant", default=None)


def broken_observer(event):
    if isinstance(event, events.Committed):
        observed.append("first")
        raise TypeError("the observer fails")


def observer(event):
    if isinstance(event, events.Committed):
        observed.append("second")
    if isinstance(event, events.HandlerFailed | events.DeadLettered):
        failures.append(f"{type(event).__name__} {type(event.exception).__name__}")


routes = [Route(name="lines", types=["line"], consumers=["bulk"])]
app = Postroom.from_url("sqlite:///shop.db", broker="memory:", routes=routes)
billing = app.consumer("billing", errors={Exception: "dead"}, observers=[broken_observer, observer])
bulk = app.consumer("bulk", broker=None, batch=10)
mail = app.consumer("mail")


def step(name):
    def middleware(_context):
        steps.append(f"{name}(")
        try:
            yield
        finally:
            steps.append(f"){name}")

    return middleware


# The consumer's come first here, so that the order of registration alone does not explain it.
billing.middleware(step("c1"))
app.middleware(step("a1"))
billing.middleware(contextmanager(step("c2")))
app.middleware(step("a2"))


@billing.middleware
def bind_tenant(context):
    case = context.message.id
    token = tenant.set(context.message.headers.get("tenant"))
    context.connection.execute(text("insert into writes values (:case)"), {"case": case})
    if case == "before":
        raise OSError
    try:
        if case == "suppressed":
            with suppress(KeyError):
                yield
        else:
            yield
    except KeyError as error:
        raise IndexError from error
    finally:
        tenant.reset(token)
    if case == "after":
        raise OSError


@billing.on("order")
def bill(order):
    steps.append(f"bill:{tenant.get()}")
    if order.id in {"suppressed", "replaced"}:
        raise KeyError(order.id)


@bulk.middleware
def around_batch(context):
    steps.append(f"each={len(context.each)},message={hasattr(context, 'message')}")
    yield


@bulk.on_batch("line", into=int)
def add_lines(numbers, _context):
    steps.append(f"lines={sorted(numbers)}")


@mail.middleware
async def around_call(context):
    steps.append(f"connection={hasattr(context, 'connection')}")
    yield


@mail.on("letter", transaction=False)
async def send(_letter):
    steps.append("send")


@worker_lifespan
async def client():
    steps.append("client(")
    yield
    steps.append(")client")


@worker_lifespan
def pool():
    steps.append(f"pool:own_thread={threading.current_thread() is not threading.main_thread()}(")
    yield
    steps.append(")pool")


def taken(values):
    line = " ".join(values)
    values.clear()
    return line


def order(case):
    return Message(id=case, type="order", topic="order", payload=b"{}", headers={"tenant": "acme"})


async def main():
    sql("shop.db", "create table writes (name)")
    async with app:
        await app.store.migrate()
        with logged() as records:
            print(*await deliver(billing, order("fine")), taken(steps))
        print("observers:", taken(observed), "; logged:", any(one.exc_info for one in records))
        print(*await deliver(billing, order("fine")), "without steps:", not steps)
        for case in ["before", "after", "suppressed", "replaced"]:
            await deliver(billing, order(case))
            print(f"{case}: ran={'bill:acme' in taken(steps)}", taken(failures))
        print("committed:", sql("shop.db", "select name from writes"))
        print("dead:", len(await app.store.find(Query(states=[State.DEAD]), limit=9)))

        with app.begin() as session:
            app.put(session, 1, 2, 3, type="line", key="42")
        async with app.running_consumer(bulk):
            await eventually(lambda: ")a1" in steps)
        print(taken(steps))
        async with app.running_relay(), app.running_consumer(mail), app.running_consumer(bulk):
            with app.begin() as session:
                app.put(session, {}, type="letter")
            await eventually(lambda: ")a1" in steps)
        print(taken(steps))


asyncio.run(main())
