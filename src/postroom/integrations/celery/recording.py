"""Record what Celery would publish for a task, without connecting to its broker.

Routing, serialization, signals and overrides of `apply_async` thus run in the caller's context, and
the sender needs neither the task's code nor a deserializer.
"""

import time
from typing import Any, TypedDict

from amqp.serialization import dumps as amqp_dumps
from kombu import Exchange, Queue, binding, compression, serialization

from postroom.errors import InvalidMessage

_SENDER_OPTIONS = {"retry", "retry_policy", "timeout", "confirm_timeout"}
_MAX_AMQP_HEADERS = 120_000
"""RabbitMQ closes the connection if the properties exceed one frame, by default 128 KiB."""


class Publication(TypedDict):
    """One call of kombu's `Producer.publish`, as it is stored."""

    options: dict[str, Any]
    exchanges: list[dict[str, Any]]
    queues: list[dict[str, Any]]
    expires: float | None
    """A Unix time, from which the sender computes the remaining TTL."""


def record(signature: Any) -> list[Publication]:
    """Return the task's message, and its `task-sent` event if the app sends those."""
    app = signature.app
    with app.connection_for_write() as connection:  # it never connects
        producer = _RecordingProducer(connection)
        # Without ignore_result, Celery would subscribe at the result backend now.
        signature.apply_async(producer=producer, ignore_result=True)
    if not producer.publications:
        raise InvalidMessage(
            "its apply_async did not publish through the given `producer`; an override must call "
            "super().apply_async at once, with all options"
        )
    headers = producer.publications[0]["options"]["headers"]
    if "ignore_result" in headers:
        default = getattr(app.tasks.get(signature.task), "ignore_result", None)
        headers["ignore_result"] = signature.options.get("ignore_result", default)
    return producer.publications


def publish_arguments(publication: Publication) -> dict[str, Any]:
    """Return the arguments of `Producer.publish`."""
    expires = publication["expires"]
    exchanges = [Exchange(**fields) for fields in publication["exchanges"]]
    return publication["options"] | {
        "declare": [*exchanges, *map(_queue, publication["queues"])],
        "expiration": None if expires is None else max(0, expires - time.time()),
        # RabbitMQ also confirms a message that reaches no queue, as after one was deleted.
        "mandatory": bool(publication["queues"] or publication["options"].get("mandatory")),
    }


def _queue(fields: dict[str, Any]) -> Any:
    bindings = [binding(**_with_exchange(bound)) for bound in fields["bindings"] or ()]
    return Queue(**_with_exchange(fields) | {"bindings": bindings})


def _with_exchange(fields: dict[str, Any]) -> dict[str, Any]:
    return fields | {"exchange": fields["exchange"] and Exchange(**fields["exchange"])}


class _RecordingProducer:
    def __init__(self, connection: Any) -> None:
        self.connection = connection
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
        if self.connection.transport.driver_type == "amqp":
            encoded = amqp_dumps("oF", [options.get("priority", 0), headers])
            if len(encoded) > _MAX_AMQP_HEADERS:
                raise InvalidMessage("its headers exceed 120 kB; pass large values as arguments")
        entities, ttl = options.pop("declare", ()), options.pop("expiration", None)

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
