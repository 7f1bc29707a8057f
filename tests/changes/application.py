"""The services that the guide's procedures change. Each release of one is a `Service`."""

import time
from dataclasses import dataclass, field
from pathlib import Path

from sqlalchemy import create_engine, text

from postroom import Backoff, Context, Postroom, RetryPolicy, Route
from postroom.errors import UnknownType

EFFECTS = """
    create table effects (
        consumer text, kind text, entity text, number int,
        at timestamptz default clock_timestamp()
    )
"""
_INSERT = text("insert into effects values (:consumer, :kind, :entity, :number)")
_RETRY = RetryPolicy(max_attempts=1000, backoff=Backoff(initial="1s", maximum="1s"))
_SLOW_SECONDS = 1


class Poison(Exception):
    """Makes a dead letter."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    database: str
    broker: str
    prefix: str
    """Starts each type and topic, because the tests share one Kafka."""
    faults: str
    """A folder: handlers fail while it has the file `failing`, and lag while it has `slow`."""
    consumers: dict[str, list[str]] = field(default_factory=dict)
    """The kinds of message that each handles: `placed` or `paid`."""
    routes: list[dict] = field(default_factory=list)
    task_consumer: str | None = None
    """If set, the kind `paid` is a task of this consumer."""
    key_field: str = "order"
    reads_old_topics: bool = False
    ignores_unknown_types: bool = False


class Application:
    """A service's `Postroom`, whose handlers record their effects in the table `effects`."""

    def __init__(self, service):
        self.service = service
        url = service.database.replace(":", "+psycopg:", 1)
        self.engine = create_engine(url, pool_size=8)
        routes = [Route(**route) for route in service.routes]
        self.app = Postroom.from_engine(self.engine, broker=service.broker, routes=routes)
        self.consumers = {name: self._consumer(name) for name in service.consumers}
        if service.task_consumer:

            @self.app.task(consumer=self.consumers[service.task_consumer], key="key")
            def paid(context: Context, key: str, body: dict) -> None:  # noqa: ARG001
                self._handle(body, context)

            self._task = paid

    def put(self, session, body, **options):
        key = f"{self.service.key_field}-{body['entity']}"
        if self.service.task_consumer and body["kind"] == "paid":
            self._task.using(**options).defer(session, key=key, body=body)
        else:
            self.app.put(session, body, type=self.service.prefix + body["kind"], key=key, **options)

    def _consumer(self, name):
        service = self.service
        is_local = any("consumers" in route for route in service.routes) or service.task_consumer
        consumer = self.app.consumer(
            name,
            retry=_RETRY,
            errors={Poison: "dead"}
            | ({UnknownType: "ignore"} if service.ignores_unknown_types else {}),
            concurrency=8,  # one slow handler could not keep up with the traffic
            **({"broker": None} if is_local else {}),
        )
        for kind in service.consumers[name]:
            message_type = service.prefix + kind
            topics = (
                [service.routes[0]["topic"], message_type] if service.reads_old_topics else [None]
            )
            for topic in topics:
                consumer.on(message_type, into=dict, topic=topic)(self._handle)
        return consumer

    def _handle(self, body, context):
        faults = Path(self.service.faults)
        if (faults / "failing").exists():
            if body["entity"] == f"dead-{body['kind']}":
                raise Poison
            if body["entity"] == f"waiting-{body['kind']}":
                raise ConnectionError
        if (faults / "slow").exists():
            time.sleep(_SLOW_SECONDS)
        context.connection.execute(_INSERT, {"consumer": context.consumer, **body})
