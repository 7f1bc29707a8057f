"""Record what Celery would publish for a task, without connecting to its broker.

Routing, serialization, signals and overrides of `apply_async` thus run in the caller's context, and
the sender needs neither the task's code nor a deserializer.
"""

import gc
import time
import weakref
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple, TypedDict

from amqp.serialization import dumps as amqp_dumps
from celery import Task
from celery.signals import before_task_publish
from kombu import Exchange, Queue, binding, compression, serialization

from postroom.errors import InvalidMessage

_SENDER_OPTIONS = {"retry", "retry_policy", "timeout", "confirm_timeout"}
_MAX_AMQP_HEADERS = 120_000
"""RabbitMQ closes the connection if the properties exceed one frame, by default 128 KiB."""
_published: ContextVar[list[str]] = ContextVar("postroom_celery_published")
"""The names of the tasks that Celery publishes during a recording, through any producer."""


class Publication(TypedDict):
    """One call of kombu's `Producer.publish`, as it is stored."""

    options: dict[str, Any]
    exchanges: list[dict[str, Any]]
    queues: list[dict[str, Any]]
    expires: float | None
    """A Unix time, from which the sender computes the remaining TTL."""


class Recording(NamedTuple):
    """The outcome of a task's `apply_async`."""

    publications: list[Publication]
    """The task's message and its `task-sent` event, if any; empty if the task was skipped."""
    duplicate_of: str | None = None
    """The task id that was returned for a skipped task."""


def record(signature: Any, *, overrides: bool = True) -> Recording:
    """Call the task's `apply_async`. Raises InvalidMessage if that bypasses the outbox."""
    app = signature.app
    apply_async = signature.apply_async
    if not overrides:
        arguments = signature.type, signature.args, signature.kwargs
        apply_async = partial(Task.apply_async, *arguments, **signature.options)
    known_queues = [*app.amqp.queues.values(), signature.options.get("queue")]
    published: list[str] = []
    with app.connection_for_write() as connection:  # it never connects
        producer = _RecordingProducer(connection, known_queues)
        token = _published.set(published)
        try:
            # Without ignore_result, Celery would subscribe at the result backend now.
            result = apply_async(producer=producer, ignore_result=True)
        finally:
            _published.reset(token)
    if producer.publications:
        headers = producer.publications[0]["options"]["headers"]
        if "ignore_result" in headers:
            default = getattr(app.tasks.get(signature.task), "ignore_result", None)
            headers["ignore_result"] = signature.options.get("ignore_result", default)
        return Recording(producer.publications)
    # An override that keeps the producer, as in a commit hook, would publish when nothing records.
    kept_producer = weakref.ref(producer)
    del producer
    if kept_producer() is not None:
        gc.collect()  # only a caught exception's traceback may refer to it
    if signature.task in published or kept_producer() is not None:
        raise InvalidMessage(
            "its apply_async did not publish through the given `producer`; an override must call "
            "super().apply_async at once, with all options"
        )
    task_id = getattr(result, "id", None)
    return Recording([], str(task_id) if task_id else None)


def _note_publish(sender: str, **_: object) -> None:
    _published.get([]).append(sender)


before_task_publish.connect(_note_publish)


def publish_arguments(publication: Publication) -> dict[str, Any]:
    """Return the arguments of `Producer.publish`."""
    expires = publication["expires"]
    exchanges = [Exchange(**fields) for fields in publication["exchanges"]]
    options = publication["options"]
    is_event = options.get("routing_key") == "task.sent" and not publication["queues"]
    return options | {
        "declare": [*exchanges, *map(_queue, publication["queues"])],
        "expiration": None if expires is None else max(0, expires - time.time()),
        # RabbitMQ also confirms a message that reaches no queue, as after one was deleted.
        "mandatory": bool(options.get("mandatory", not is_event)),
    }


def _queue(fields: dict[str, Any]) -> Any:
    bindings = [binding(**_with_exchange(bound)) for bound in fields["bindings"] or ()]
    return Queue(**_with_exchange(fields) | {"bindings": bindings})


def _with_exchange(fields: dict[str, Any]) -> dict[str, Any]:
    return fields | {"exchange": fields["exchange"] and Exchange(**fields["exchange"])}


def _exchanges_named(name: str, entities: list[Any]) -> list[Any]:
    """Return the exchanges of this name among these exchanges and queues."""
    candidates = list(entities)
    for entity in entities:
        if isinstance(entity, Queue):
            candidates += [entity.exchange, *(bound.exchange for bound in entity.bindings)]
    return [entity for entity in candidates if isinstance(entity, Exchange) and entity.name == name]


class _RecordingProducer:
    def __init__(self, connection: Any, known_queues: list[Any]) -> None:
        self.connection = connection
        self._known_queues = known_queues
        self.publications: list[Publication] = []

    def publish(self, body: Any, **given: Any) -> None:
        options = {
            name: value.name if isinstance(value, Exchange | Queue) else value
            for name, value in given.items()
            if name not in _SENDER_OPTIONS and value is not None
        }
        headers = options["headers"] = dict(options.get("headers", {}))
        content_type, encoding, body = serialization.dumps(body, options.pop("serializer", None))
        if method := options.pop("compression", None):
            body, headers["compression"] = compression.compress(body, method)
        is_amqp = self.connection.transport.driver_type == "amqp"
        if is_amqp:
            encoded = amqp_dumps("oF", [options.get("priority", 0), headers])
            if len(encoded) > _MAX_AMQP_HEADERS:
                raise InvalidMessage("its headers exceed 120 kB; pass large values as arguments")
        entities, ttl = options.pop("declare", ()), options.pop("expiration", None)
        name = options.get("exchange")
        if name and not is_amqp and not _exchanges_named(name, entities):
            # kombu routes an undeclared exchange, such as that of a Broadcast, as a direct one.
            known = _exchanges_named(name, [*self._known_queues, given["exchange"]])
            entities = [*entities, *known[:1]]

        def declared(kind: Any) -> list[dict[str, Any]]:
            return [entity.as_dict(recurse=True) for entity in entities if isinstance(entity, kind)]

        options |= {"body": body, "content_type": content_type, "content_encoding": encoding}
        self.publications.append(
            Publication(
                options=options,
                exchanges=declared(Exchange),
                queues=declared(Queue),
                expires=None if ttl is None else time.time() + ttl,
            )
        )
