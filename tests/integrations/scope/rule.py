"""The rule for a handler's scope, as one scenario that any integration runs on any path."""

import asyncio
import hmac
import json
from datetime import UTC, datetime
from functools import wraps

from postroom import Backoff, RetryPolicy, events
from postroom.message import Message
from postroom.policies.route import local_type
from postroom.store import Query, inbox_route
from postroom.store.tasks import ScheduleRecord
from postroom.webhooks import GitHub, WebhookReceiver
from tests.integrations.conftest import Changed, OrderPlaced
from tests.support.waiting import until

WITH_TRANSACTION = ("single", "batch", "batch_handler", "no_inbox", "middleware", "webhook")
WITHOUT_TRANSACTION = ("sync_call", "async_call", "run_sync", "call_middleware", "task")
PATHS = WITH_TRANSACTION + WITHOUT_TRANSACTION
_FEATURES = ("deferred", "tick", "hook", "unique", "sensitive")
FEATURE_PATHS = (*_FEATURES, *(f"{feature}_call" for feature in _FEATURES))
"""Tasks, periodic tasks, failure hooks, unique puts and sensitive messages; a call has no
transaction."""
_UNIQUE_VALUES = {"good0": "first", "good1": "first", "raises": "second", "good2": "second"}
_YEARLY = "0 0 1 1 *"
OPTIONS = {
    "concurrency": 1,  # so that each message gets the thread of the one before
    "retry": RetryPolicy(max_attempts=2, backoff=Backoff(initial="1ms", maximum="1ms")),
    "poll": "10ms",
    "on_dead": "continue",  # messages of the same key follow those that fail
}


def _as_async(function):
    @wraps(function)
    async def awaiting(*args, **kwargs):
        await function(*args, **kwargs)

    return awaiting


class Scenario:
    """Messages whose names say what their handler does; a good one follows each mistake."""

    def __init__(self, integration, path):
        self.integration = integration
        self.path = path
        self.feature = path.removesuffix("_call") if path in FEATURE_PATHS else None
        is_call = path.endswith("_call") or path in {*WITHOUT_TRANSACTION, "to_thread"}
        self.has_transaction = not is_call
        self.names = ["good0", "good1", "raises", "good2", "leaves", "good3", "reads", "good4"]
        if self.has_transaction:
            self.names += ["commits", "good5"]
        self.inherited = []
        self.errors = {}

    def run(self, name, context=None):
        integration = self.integration
        work = integration.work(getattr(context, "connection", None))
        if (earlier := work.swap_state(name)) and self.path != "batch_handler":
            self.inherited.append((earlier, name))
        if name == "reads":
            work.read()
        elif name == "leaves":
            work.leave_uncommitted(name)
        else:
            work.write(name)
        if name == "commits" or (name.startswith("good") and not self.has_transaction):
            work.commit()
        if name in {"raises", "commits"}:
            raise Changed

    def handler(self, function, *, awaited):
        async def in_task(event, context):
            await self.integration.run_async(function, event, context)

        return in_task if awaited else function

    def declare(self):
        """Return the path's consumer, and a function that stores the messages."""
        integration, path = self.integration, self.path
        if path.endswith("task"):
            return integration.declare_task(self)
        if path == "webhook":
            return self._declare_receiver()
        batch = 4 if "batch" in path else 1
        consumer = integration.host.consumer("mail", broker=None, batch=batch, **OPTIONS)
        awaited = path in {"async_call", "call_middleware"}
        awaited |= bool(self.has_transaction or self.feature) and integration.is_async
        is_task = self.feature in {"deferred", "tick", "hook"}
        register = self._declare_tasks if is_task else self._declare_handler
        return consumer, register(consumer, awaited=awaited)

    def _declare_handler(self, consumer, *, awaited):
        """Return the function that stores the messages."""
        integration, path = self.integration, self.path
        on = consumer.on(OrderPlaced, transaction=self.has_transaction, inbox=path != "no_inbox")

        def handle(order, context):
            self.run(order.order_id, context)

        def handle_all(orders, context):
            for order in orders:
                handle(order, context)

        async def in_thread(order, context):
            run = asyncio.to_thread if path == "to_thread" else context.run_sync
            await run(handle, order, context)

        if path == "batch_handler":
            consumer.on_batch(OrderPlaced)(self.handler(handle_all, awaited=awaited))
        elif path.endswith("middleware"):
            on(self.handler(lambda *_: None, awaited=awaited))
            consumer.middleware(self._after_async if awaited else self._after)
        elif path in {"run_sync", "to_thread"}:
            on(in_thread)
        elif self.feature == "unique":
            on(self._with_unique_put_async if awaited else self._with_unique_put)
        else:
            on(self.handler(handle, awaited=awaited))
        headers = {"postroom-sensitive": "true"} if self.feature == "sensitive" else {}
        orders = map(OrderPlaced, self.names)
        return lambda: integration.put(orders, key="same", headers=headers)

    def _put_notice(self, name, context):
        notice = Message(type=local_type("notices", "notice"), payload=name.encode())
        return context.put(notice, unique=_UNIQUE_VALUES.get(name, "first"))

    def _with_unique_put(self, order, context):
        self._put_notice(order.order_id, context)
        self.run(order.order_id, context)

    async def _with_unique_put_async(self, order, context):
        await self._put_notice(order.order_id, context)
        await self.integration.run_async(self.run, order.order_id, context)

    def _declare_tasks(self, consumer, *, awaited):
        """Return the function that stores the messages."""
        integration = self.integration
        options = {"consumer": consumer, "transaction": self.has_transaction, "name": "job"}
        run = self.handler(self.run, awaited=awaited)
        self._first_year = datetime.now(UTC).year - len(self.names) + 1

        # Each returns a coroutine if `run` is async.
        def job(context, name: str):
            return run("raises" if self.feature == "hook" else name, context)

        def hook(context, _error, name):
            return run(name, context)

        def tick(context, at):
            return run(self.names[at.year - self._first_year], context)

        if awaited:
            job, hook, tick = map(_as_async, (job, hook, tick))
        if self.feature == "tick":
            integration.tasks.periodic(_YEARLY, missed="all", **options)(tick)
            return lambda: asyncio.sleep(0)
        task = integration.tasks.task(**options)(job)
        if self.feature == "hook":
            task.on_failure(hook)
        return lambda: integration.defer(task.using(key="same"), self.names)

    async def _backdate_schedule(self, store):
        """Make one tick due for each name, so that no test waits for a real one."""
        began = datetime(self._first_year - 1, 7, 1, tzinfo=UTC)
        record = ScheduleRecord(
            name="job",
            consumer="mail",
            expression=_YEARLY,
            timezone="UTC",
            created_at=began,
            covered_until=began,
            next_tick=datetime(self._first_year, 1, 1, tzinfo=UTC),
        )
        assert await store.advance_schedule(record, (), ())

    def _after(self, context):
        yield
        self.run(json.loads(context.message.payload)["order_id"], context)

    async def _after_async(self, context):
        yield
        name = json.loads(context.message.payload)["order_id"]
        await self.integration.run_async(self.run, name, context)

    def _declare_receiver(self):
        integration = self.integration
        receiver = WebhookReceiver(integration.host, "mail", GitHub("secret"), **OPTIONS)

        def handle(message, context):
            self.run(message.id, context)

        async def post_all():
            signature = "sha256=" + hmac.digest(b"secret", b"{}", "sha256").hex()
            for name in self.names:
                headers = {"x-hub-signature-256": signature, "x-github-event": "push"}
                headers["x-github-delivery"] = name
                reply = await integration.in_request(receiver, headers, b"{}")
                assert reply.status == 200

        receiver.on("push")(self.handler(handle, awaited=integration.is_async))
        return receiver.consumer, post_all

    def observe(self, event):
        if isinstance(event, events.DeadLettered | events.Committed | events.Duplicate):
            if self.feature == "hook" and not event.message.type.endswith(":failed"):
                return
            self.errors[event.message.id] = getattr(event, "error", "")

    async def check(self):
        integration = self.integration
        declared, store_messages = self.declare()
        app, consumer = integration.bound(declared)
        await store_messages()
        async with app:
            if self.feature == "tick":
                await self._backdate_schedule(app.store)
            async with app.running_consumer(consumer.within(observers=[self.observe])):
                await until(lambda: len(self.errors) == len(self.names), within=20)
            await until(lambda: not integration.connections_in_use(), within=5)
            notices = await app.store.find(Query(route=inbox_route("notices")), limit=99)

        rows = sorted(await asyncio.to_thread(integration.rows))
        errors = list(filter(None, self.errors.values()))
        assert self.inherited == []
        first_of_each_value = [b"good0", b"good2"] if self.feature == "unique" else []
        assert [row.message.payload for row in notices] == first_of_each_value
        assert len(rows) == len(set(rows)), rows
        assert not {"raises", "leaves", "request"} & set(rows), rows
        if self.feature != "sensitive":  # its errors have no text
            assert sum("uncommitted changes" in error for error in errors) == 1, errors
        missing = [name for name in self.names if name.startswith("good") and name not in rows]
        mistakes = 2 + self.has_transaction
        # A batch handler that commits and fails takes the other messages of that call with it.
        if self.path == "batch_handler" and len(errors) > mistakes:
            assert all("It is not retried" in error for error in errors[2:]), errors
            assert set(missing) <= {"good5"}
        else:
            assert (missing, len(errors)) == ([], mistakes), errors
