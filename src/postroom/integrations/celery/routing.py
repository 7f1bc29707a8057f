"""Publish so that a task which reaches no queue raises an error.

RabbitMQ returns a `mandatory` message. On other brokers kombu routes in the client, ignores that
flag, and drops what matches no binding.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from types import SimpleNamespace
from typing import Any

from kombu.transport import virtual

from postroom.errors import RefusedForNow


def publish_routed(connection: Any, arguments: dict[str, Any]) -> None:
    """Call `Producer.publish` on a connection that no other thread uses."""
    channel = connection.default_channel
    producer = connection.Producer(auto_declare=False)
    check: AbstractContextManager[None] = nullcontext()
    if arguments["mandatory"] and arguments.get("exchange"):
        # If the task's queue was deleted, another queue of the exchange would hide that.
        connection.declared_entities.clear()
        if isinstance(channel, virtual.Channel):
            _declare(producer, arguments["declare"])
            check = _route_check(channel, arguments["exchange"], arguments.get("routing_key", ""))
    is_kafka = connection.transport.driver_type == "kafka"
    with check, _require_kafka_confirms(channel) if is_kafka else nullcontext():
        producer.publish(**arguments, retry=False)


def _declare(producer: Any, entities: list[Any]) -> None:
    try:
        for entity in entities:
            producer.maybe_declare(entity)
    except KeyError as error:
        raise RefusedForNow(
            f"Celery's transport does not know the exchange or exchange type {error}: "
            "declare a direct or topic exchange"
        ) from error


def _route_check(channel: Any, exchange: str, routing_key: str) -> AbstractContextManager[None]:
    if channel.typeof(exchange).type != "fanout":
        return _require_queue(channel, exchange, routing_key)
    if not channel.supports_fanout:
        raise RefusedForNow(
            f"Celery's transport drops tasks for the fanout exchange {exchange!r}: "
            "use a direct or topic exchange"
        )
    if channel.connection.driver_type == "redis":
        return _require_listener(channel, exchange)
    return nullcontext()


def _require_queue(channel: Any, exchange: str, routing_key: str) -> AbstractContextManager[None]:
    try:
        stored = channel.get_table(exchange)
    except KeyError:
        stored = []
    # kombu stores a binding once per connection, and does not notice if the server loses it.
    declared = channel.state.exchanges.get(exchange, {}).get("table", [])
    bindings = [*stored, *declared]
    router = channel.typeof(exchange)
    has_fallback = router.type == "direct" and channel.deadletter_queue
    if not (router.lookup(bindings, exchange, routing_key, None) or has_fallback):
        raise RefusedForNow(
            f"NO_ROUTE: no queue is bound to the exchange {exchange!r} for the routing key "
            f"{routing_key!r}: name a queue with that binding in the task's route"
        )
    # A second read of the bindings could miss those that were checked.
    return _overridden(channel, "get_table", lambda _exchange: bindings)


@contextmanager
def _require_listener(channel: Any, exchange: str) -> Iterator[None]:
    """Read the replies to PUBLISH, which kombu discards: Redis does not keep a broadcast."""
    listeners: list[int] = []
    with channel.conn_or_acquire() as client:
        publish = client.publish

        def publish_and_count(topic: str, payload: str) -> None:
            listeners.append(publish(topic, payload))

        with (
            _overridden(client, "publish", publish_and_count),
            _overridden(channel, "conn_or_acquire", lambda *_: nullcontext(client)),
        ):
            yield
    if listeners and not any(listeners):
        raise RefusedForNow(
            f"NO_ROUTE: no worker listens to the fanout exchange {exchange!r}: start one, or send "
            "the task with mandatory=False"
        )


@contextmanager
def _require_kafka_confirms(channel: Any) -> Iterator[None]:
    """Read the delivery reports, which kombu waits for and discards."""
    reports: list[Any] = []
    get_producer = channel._get_producer  # noqa: SLF001 - kombu has no hook for one publish

    def reporting_producer(queue: str) -> object:
        producer = get_producer(queue)
        produce = partial(producer.produce, on_delivery=lambda error, _: reports.append(error))
        return SimpleNamespace(produce=produce, flush=producer.flush)

    with _overridden(channel, "_get_producer", reporting_producer):
        yield
    for error in filter(None, reports):
        if error.name() == "_MSG_TIMED_OUT":
            raise TimeoutError(error.str())
        raise RefusedForNow(f"Kafka refused the task: {error.str()}")


@contextmanager
def _overridden(instance: object, method: str, replacement: object) -> Iterator[None]:
    setattr(instance, method, replacement)
    try:
        yield
    finally:
        delattr(instance, method)
