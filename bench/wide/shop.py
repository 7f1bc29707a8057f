"""The measured application; `BENCH_CASE` names the consumer that it has."""

import json
import os
import time
from typing import Any

from sqlalchemy import make_url, text

from bench.wide.events import LIBRARIES, Placed
from bench.wide.rows import Arguments, arguments
from postroom import AsyncContext, Context, Postroom
from postroom.consumer import IgnoreStale

CASE = json.loads(os.environ.get("BENCH_CASE", "{}"))
INSERT = text("insert into effect (at) values (:at)")

_given = arguments()
_is_async = CASE.get("is_async", False)
_options: dict[str, Any] = {}
if CASE.get("kind") == "webhook":
    from postroom.webhooks import Endpoint, new_secret

    _options["webhooks"] = [Endpoint("crm", "http://localhost/hooks", new_secret())]
app = Postroom.from_url(
    _given.engine_url(awaited=_is_async), broker="sqlite:///broker.db", **_options
)


def note_call(*_: object, **__: object) -> None:
    """Record the time of an effect outside the database."""
    with open("calls", "a", encoding="ascii") as calls:  # noqa: PTH123
        print(time.time(), file=calls)


def _insert(event: Placed, context: Any) -> None:  # noqa: ARG001
    context.connection.execute(INSERT, {"at": time.time()})


async def _insert_async(event: Placed, context: Any) -> None:  # noqa: ARG001
    await context.connection.execute(INSERT, {"at": time.time()})


def _tasks() -> Any:
    def work(context: Context, event: Placed) -> None:
        _insert(event, context)

    async def work_async(context: AsyncContext, event: Placed) -> None:
        await _insert_async(event, context)

    def call(event: Placed) -> None:
        note_call(event)

    if CASE.get("kind") == "call":
        return app.task(name="work", transaction=False)(call)
    return app.task(name="work")(work_async if _is_async else work)


def django_settings(given: Arguments) -> dict[str, Any]:
    """Return the settings of a Django project on the same database."""
    url = make_url(given.url)
    backend = {"sqlite": "sqlite3"}.get(url.drivername, url.drivername)
    database = {
        "ENGINE": f"django.db.backends.{backend}",
        "NAME": url.database,
        "USER": url.username or "",
        "PASSWORD": url.password or "",
        "HOST": url.host or "",
        "PORT": url.port or "",
        "OPTIONS": {"transaction_mode": "IMMEDIATE"} if backend == "sqlite3" else {},
    }
    return {
        "INSTALLED_APPS": ["postroom.integrations.django"],
        "DATABASES": {"default": database},
        "POSTROOM": {"broker": "sqlite:///broker.db"},
        "TASKS": {
            "default": {
                "BACKEND": "postroom.integrations.django.tasks.PostroomBackend",
                "OPTIONS": {"modules": ["bench.wide.django_tasks"]},
            }
        },
    }


match CASE.get("kind"):
    case "event":
        _versions = {"versions": IgnoreStale()} if CASE.get("has_versions") else {}
        billing = app.consumer("billing", **CASE.get("options", {}), **_versions)
        billing.on(LIBRARIES[CASE.get("library", "dataclass")].order)(
            _insert_async if _is_async else _insert
        )
    case "celery":
        from celery import Celery, signals

        from postroom.integrations.celery import CeleryOutbox

        celery = Celery("shop", broker=_given.redis)
        celery_tasks = CeleryOutbox(app, celery)
        signals.after_task_publish.connect(note_call)
    case "webhook":
        import httpx

        from postroom.webhooks import WebhookSender

        transport = httpx.MockTransport(lambda _: note_call() or httpx.Response(200))
        webhooks = WebhookSender(app, transport=lambda: transport)
    case _:
        work = _tasks()
