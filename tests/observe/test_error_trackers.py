"""Sentry reads no sensitive payload from a log record, and gets the frames of other errors."""

import asyncio
import json
import logging
import subprocess
import sys
from dataclasses import dataclass

import httpx
import pytest
import sentry_sdk
import sqlalchemy as sa
from sentry_sdk.integrations.logging import EventHandler
from sentry_sdk.transport import Transport

from postroom import Message, Outboxes, Postroom, RetryAfter, Settings, events, message
from postroom.connections import sqlite3_transactions
from postroom.errors import HandlerTimeout
from postroom.integrations.asgi.service import _Task
from postroom.message import SENSITIVE
from postroom.observe.logs import LogObserver
from postroom.web.errors import page_error
from tests.support.manual import blocks
from tests.support.tasks import ONCE, TWICE
from tests.support.waiting import until
from tests.support.webhooks import sender
from tests.tracing.traces import break_tracing, traces

__all__ = ["traces"]

# Built at run time, because Sentry quotes source lines. It scrubs variables with names such as
# `token`, so these tests use `code`.
CODE = "zq7marker".upper()
ON_DJANGO = """
import asyncio, json, logging, django, sentry_sdk
from django.conf import settings
from django.db import connection, transaction
from postroom import Postroom
from postroom.connections import django_transactions
from sentry_sdk.integrations.logging import LoggingIntegration

class Printing(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        print(json.dumps(envelope.get_event()))

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
settings.configure(DATABASES={"default": database})
django.setup()
sentry_sdk.init(
    transport=Printing(), release="1", auto_enabling_integrations=False,
    integrations=[LoggingIntegration(level=None, event_level=logging.ERROR)],
)
app = Postroom.from_url("sqlite:///shop.db")
secret = input()
hooks_run = []

def reset(code: str):
    def send_mail():
        hooks_run.append(None)
        raise ValueError(code)
    transaction.on_commit(send_mail)

def nothing():
    pass

for name, batch, code in (("a", 1, secret), ("b", 2, secret), ("c", 2, "ordinary")):
    consumer = app.consumer(name, broker=None, batch=batch, begin=django_transactions())
    with transaction.atomic():
        app.task(consumer=consumer, sensitive=code != "ordinary")(reset).defer(connection, code)
        app.task(consumer=consumer)(nothing).defer(connection)

async def main():
    async with app:
        for number, consumer in enumerate(app.consumers):
            async with app.running_consumer(consumer):
                while len(hooks_run) <= number:
                    await asyncio.sleep(0.01)

asyncio.run(main())
"""
IMPORTED_LATE = """
import json, logging
from postroom import Postroom
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

class Printing(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        print(json.dumps(envelope.get_event()))

sentry_sdk.init(
    transport=Printing(), release="1", default_integrations=False,
    integrations=[LoggingIntegration(level=None, event_level=logging.WARNING)],
)

def put(code):
    logging.getLogger("postroom.outbox").warning("a warning")
    logging.getLogger("shop").warning("the application's")

put(input())
"""


@message("reset", sensitive=True)
@dataclass
class Reset:
    code: str


class MemoryTransport(Transport):
    def __init__(self):
        super().__init__()
        self.events = []

    def capture_envelope(self, envelope):
        self.events.append(envelope.get_event())

    def text(self, subject=""):
        """Return the events whose log line has this text, as JSON."""
        return json.dumps(
            [event for event in self.events if subject in event["logentry"]["formatted"]]
        )


@pytest.fixture
def sentry(caplog):
    """Make an event of each record, at any level; `sentry_sdk.init` would patch the process."""
    transport = MemoryTransport()
    client = sentry_sdk.Client(transport=transport, release="1", default_integrations=False)
    handler = EventHandler()
    caplog.set_level(logging.DEBUG, "postroom")
    sentry_sdk.get_global_scope().set_client(client)
    logging.getLogger("postroom").addHandler(handler)
    yield transport
    logging.getLogger("postroom").removeHandler(handler)
    sentry_sdk.get_global_scope().set_client(None)
    client.close()


@pytest.fixture
def observers():
    return [LogObserver()]


@pytest.fixture
async def app(tmp_path, observers):
    def observe(event):
        for observer in observers:
            observer(event)

    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    async with Postroom.from_engine(engine, broker="memory:", observers=[observe]) as app:
        await app.store.migrate()
        yield app
    engine.dispose()


async def run_until_dead(app, sentry, count=1):
    async with app.running_consumer(app.consumers[0]), app.running_relay():
        await until(lambda: len(json.loads(sentry.text("event=dead-lettered"))) == count)


def fail(code):
    raise ValueError(code)


def fail_in_a_chain(code):
    try:
        fail(code)
    except ValueError as error:
        error.add_note(code)
        raise KeyError(code) from error


def fail_in_a_group(code):
    try:
        fail_in_a_chain(code)
    except KeyError as error:
        raise ExceptionGroup(code, [ExceptionGroup(code, [error])]) from None


@pytest.mark.parametrize(
    ("work", "transaction"), [(fail, True), (fail_in_a_chain, False), (fail_in_a_group, True)]
)
async def test_a_task_and_its_hook_show_only_where_they_failed(
    app, sentry, traces, caplog, work, transaction
):
    @app.task(sensitive=True, retry=TWICE, transaction=transaction)
    def reset(code: str):
        work(code)

    @reset.on_failure
    def apologize(_error, code):
        work(code)

    with app.begin() as session:
        reset.defer(session, CODE)
    await run_until_dead(app, sentry, count=2)

    spans = "".join(span.to_json() for span in traces.named())
    for output in (sentry.text(), caplog.text, spans):
        assert CODE not in output
        assert ", in reset" in output
        assert ", in apologize" in output
        assert "raise ValueError(code)" in output


async def test_an_ordinary_task_keeps_its_frames_and_variables(app, sentry):
    with app.begin() as session:
        app.task(retry=TWICE)(fail).defer(session, CODE)
    await run_until_dead(app, sentry)

    (event,) = json.loads(sentry.text("event=dead-lettered"))
    frame = event["exception"]["values"][-1]["stacktrace"]["frames"][-1]
    assert (frame["function"], frame["vars"]) == ("fail", {"code": repr(CODE)})


@pytest.mark.parametrize(
    ("is_async", "transaction"), [(False, True), (False, False), (True, False)]
)
async def test_a_user_stays_with_one_task_and_the_manuals_observer_reports(
    tmp_path, sentry, is_async, transaction
):
    page = blocks("docs/guides/middleware.md")
    (recipe,) = (block for block in page if "capture_exception" in block.text)
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    names = {
        "Postroom": Postroom,
        "engine": engine,
        "AMQP_URL": "memory:",
        "sentry_sdk": sentry_sdk,
    }
    exec(recipe.text, names)  # noqa: S102 - the program stands in our own page
    app = names["app"]

    def greet(user: str | None):
        if user is not None:
            sentry_sdk.set_user({"id": user})
        sentry_sdk.capture_message(f"hello {user}")
        raise ValueError(user)

    async def greet_async(user: str | None):
        greet(user)

    def errors():
        return [event for event in sentry.events if not {"message", "logentry"} & set(event)]

    task = app.task(retry=ONCE, transaction=transaction)(greet_async if is_async else greet)
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            task.defer(session, "ada")
            task.defer(session, None)
        async with app.running_consumer(app.consumers[0]):
            await until(lambda: len(errors()) == 2)
    engine.dispose()

    users = {event["message"]: event.get("user") for event in sentry.events if "message" in event}
    assert users == {"hello ada": {"id": "ada"}, "hello None": None}
    assert {error["exception"]["values"][-1]["value"] for error in errors()} == {"ada", "None"}


@pytest.mark.parametrize("batch", [1, 2])
async def test_a_user_stays_with_one_task_of_a_batch(app, sentry, batch):
    consumer, users = app.consumer("mail", broker=None, batch=batch), []

    @app.task(consumer=consumer)
    def greet(user: str | None):
        if user is not None:
            sentry_sdk.set_user({"id": user})
        sentry_sdk.capture_message("hello")
        users.append(user)

    with app.begin() as session:
        greet.defer(session, "ada")
        greet.defer(session, None)
    async with app.running_consumer(consumer):
        await until(lambda: len(users) == 2)

    assert [event.get("user") for event in sentry.events if "message" in event] == [
        {"id": "ada"},
        None,
    ]


async def test_a_key_in_a_url_is_in_no_traceback(app, sentry, observers, caplog):
    def call():
        request = httpx.Request("GET", f"https://maps.test/route?key={CODE}")
        httpx.Response(403, request=request).raise_for_status()

    def alert(event):
        if isinstance(event, events.HandlerFailed):
            call()

    @app.task(retry=TWICE)
    def route():
        try:
            call()
        except httpx.HTTPError as error:
            raise LookupError("no route") from error

    observers.append(alert)
    with app.begin() as session:
        route.defer(session)
    await run_until_dead(app, sentry)

    for output in (sentry.text(), caplog.text):
        assert CODE not in output
        assert "https://maps.test/route?key=***" in output
        assert ", in route" in output
        assert ", in alert" in output


async def test_an_error_that_keeps_its_text_loses_its_frames(app, sentry):
    @app.task(sensitive=True, retry=TWICE)
    def reset(code: str):
        raise HandlerTimeout(f"too slow for {len(code)} characters")

    with app.begin() as session:
        reset.defer(session, CODE)
    await run_until_dead(app, sentry)

    assert CODE not in sentry.text()
    assert "too slow for 9 characters" in sentry.text("event=dead-lettered")


@pytest.mark.parametrize("mode", ["direct", "broker", "store-first"])
async def test_a_handler_shows_only_where_it_failed(app, sentry, mode):
    @app.consumer("mail", mode=mode, retry=TWICE).on(Reset)
    def send(event):
        fail(event.code)

    with app.begin() as session:
        app.put(session, Reset(CODE))
    await run_until_dead(app, sentry)

    assert CODE not in sentry.text()
    assert ", in send" in sentry.text("event=dead-lettered")


async def test_a_batchs_error_is_hidden_for_its_ordinary_messages_too(app, sentry):
    @app.consumer("mail", mode="store-first", batch=2, retry=TWICE).on_batch(Reset)
    def send(resets, _batch):
        raise RetryAfter(0.01, repr(resets))

    with app.begin() as session:
        app.put(session, Message(type="reset", payload=b'{"code": "a"}'), Reset(CODE))
    await run_until_dead(app, sentry, count=2)

    assert "event=batch-divided" in sentry.text()
    assert CODE not in sentry.text()


@pytest.mark.parametrize("transaction", [True, False])
async def test_a_failed_put_in_an_ordinary_task(app, sentry, transaction):
    @app.task(retry=TWICE, transaction=transaction)
    def request_reset(context):
        context.put(Reset(CODE), key="k" * 999)

    with app.begin() as session:
        request_reset.defer(session)
    await run_until_dead(app, sentry)

    assert CODE not in sentry.text()
    assert "key has 999 bytes" in sentry.text("event=dead-lettered")


async def test_a_failed_awaited_put_of_a_dict(app, sentry):
    @app.task(retry=TWICE, transaction=False)
    async def request_reset():
        await app.outbox.put(None, {"code": CODE}, type="reset", headers={SENSITIVE: "true"})

    with app.begin() as session:
        request_reset.defer(session)
    await run_until_dead(app, sentry)

    assert CODE not in sentry.text()
    assert ", in put" in sentry.text("event=dead-lettered")


async def test_a_webhook_of_a_sensitive_event_shows_only_its_status(app, sentry):
    webhooks = sender(app, lambda request: httpx.Response(410, content=request.content))

    with app.begin() as session:
        webhooks.send(session, Reset(CODE), to="crm")
    await run_until_dead(app, sentry)

    assert CODE not in sentry.text()
    assert "HTTP 410" in sentry.text()


async def test_a_failing_observer_of_the_relay_or_a_consumer(app, sentry, observers):
    def audit(event):
        if isinstance(event, events.Sent):
            fail(event.entry.message.payload)
        if isinstance(event, events.RolledBack):  # while the handler's error is being raised
            fail("no payload")

    observers.append(audit)
    app.consumer("mail", retry=TWICE).on(Reset)(lambda event: fail(event.code))
    with app.begin() as session:
        app.put(session, Reset(CODE))
    await run_until_dead(app, sentry)

    assert CODE not in sentry.text()
    assert ", in audit" in sentry.text("failed on Sent")
    assert ", in audit" in sentry.text("failed on RolledBack")


@pytest.mark.usefixtures("traces")
async def test_a_failing_tracer(app, sentry, monkeypatch):
    monkeypatch.setattr("opentelemetry.sdk.trace.Span.end", break_tracing)
    try:
        fail(CODE)
    except ValueError:
        with app.begin() as session:
            app.put(session, Reset(CODE))

    assert CODE not in sentry.text()
    assert "the tracer is closed" in sentry.text("tracing failed")


async def test_a_put_on_another_tenants_connection(tmp_path, sentry):
    urls = {name: f"sqlite:///{tmp_path}/{name}.db" for name in ("acme", "globex")}
    async with Outboxes(Settings(outboxes=urls, broker="memory:")) as outboxes:
        async with outboxes["globex"] as globex:
            await globex.store.migrate()
        with sqlite3_transactions(tmp_path / "globex.db")() as connection:
            outboxes["acme"].sync_outbox.put(connection, Reset(CODE))

    assert CODE not in sentry.text()
    assert ", in test_a_put_on_another" in sentry.text("the wrong tenant")


async def test_an_unexpected_error_of_an_embedded_relay_or_the_console(sentry):
    async def publish(_task, _payload=CODE):
        fail("a bug")

    relay = _Task("the relay", publish)
    await relay.attempted.wait()
    page_error(relay.error)

    assert CODE not in sentry.text()
    assert ", in publish" in sentry.text("the relay has failed")
    assert "a bug" in sentry.text("the console failed")


@pytest.mark.usefixtures("app")  # for its tables
def test_a_django_commit_hook_alone_and_in_a_batch(tmp_path):
    command = [sys.executable, "-c", ON_DJANGO]

    result = subprocess.run(
        command, cwd=tmp_path, input=CODE, stdout=subprocess.PIPE, text=True, check=True
    )

    alone, in_batch, ordinary = result.stdout.splitlines()
    for event in (alone, in_batch):
        assert CODE not in event
        assert ", in send_mail" in event
    assert json.dumps({"code": "'ordinary'"}) in ordinary


@pytest.mark.parametrize(("batch", "transaction"), [(1, True), (1, False), (2, True)])
@pytest.mark.parametrize("sensitive", [True, False])
async def test_a_handlers_own_events_have_variables_unless_its_message_is_sensitive(
    app, sentry, sensitive, batch, transaction
):
    consumer = app.consumer("mail", broker=None, batch=batch)

    @app.task(consumer=consumer, sensitive=sensitive, transaction=transaction)
    def reset(code: str):
        sentry_sdk.capture_message(f"a code of {len(code)} characters")
        logging.getLogger("postroom.shop").error("no mail server", stack_info=True)
        try:
            int(code[0])
        except ValueError:
            sentry_sdk.capture_exception()

    def own_events():
        return [event for event in sentry.events if event.get("logger") != "postroom"]

    with app.begin() as session:
        reset.defer(session, CODE)
        reset.defer(session, CODE)
    async with app.running_consumer(consumer):
        await until(lambda: len(own_events()) == 6)

    assert {CODE in json.dumps(event) for event in own_events()} == {not sensitive}


async def test_an_observer_with_the_applications_logger(app, sentry, observers):
    observers[:] = [LogObserver(logging.getLogger("postroom.audit"))]
    app.consumer("mail", retry=TWICE).on(Reset)(lambda event: fail(event.code))
    with app.begin() as session:
        app.put(session, Reset(CODE))
    await run_until_dead(app, sentry)

    assert {event["logger"] for event in sentry.events} == {"postroom.audit"}
    assert CODE not in sentry.text()


def test_sentry_may_be_imported_after_postroom(tmp_path):
    command = [sys.executable, "-c", IMPORTED_LATE]

    output = subprocess.check_output(command, cwd=tmp_path, input=CODE, text=True)

    ours, applications = output.splitlines()
    assert "a warning" in ours
    assert CODE not in ours
    assert CODE in applications


async def test_a_failure_in_run_sync_fails_no_asyncio_task(app, sentry):
    """Sentry's asyncio integration records each one that fails, with its variables."""
    tasks = []

    def create_task(loop, coroutine, **options):
        tasks.append(asyncio.Task(coroutine, loop=loop, **options))
        return tasks[-1]

    @app.task(sensitive=True, retry=TWICE, transaction=False)
    async def reset(context, code: str):
        await context.run_sync(fail, code)

    with app.begin() as session:
        reset.defer(session, CODE)
    asyncio.get_running_loop().set_task_factory(create_task)

    await run_until_dead(app, sentry)

    assert "ValueError" in sentry.text("event=dead-lettered")
    assert {task.exception() for task in tasks if task.done() and not task.cancelled()} == {None}
