"""Record what the clients of message brokers publish. The calls still happen."""

from contextlib import ExitStack, nullcontext
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from postroom.testing.effects.clients import Block, sending
from postroom.testing.effects.recorder import Scope, called_from, frames, scoped, surround

_DESTINATIONS = {
    # For each method, the names and positions of the arguments that say where a message goes.
    "kombu:Producer.publish": {"exchange": 11, "routing_key": 1},
    "amqp:Channel.basic_publish": {"exchange": 1, "routing_key": 2},
    "amqp:Channel._basic_publish": {"exchange": 1, "routing_key": 2},  # with confirms
    "pika.channel:Channel.basic_publish": {"exchange": 0, "routing_key": 1},
    "pika.adapters.thread_safe_connection:Channel.basic_publish": {"exchange": 0, "routing_key": 1},
    "aiormq:Channel.basic_publish": {"exchange": 1, "routing_key": 2},  # also for aio-pika
    "confluent_kafka.cimpl:Producer.produce": {"topic": 0},
    "confluent_kafka.cimpl:Producer.produce_batch": {"topic": 0},
    "confluent_kafka.aio:AIOProducer.produce": {"topic": 0},
    "aiokafka:AIOKafkaProducer.send": {"topic": 0},
    "aiokafka:AIOKafkaProducer.send_batch": {"topic": 1},
    "kafka:KafkaProducer.send": {"topic": 0},
}
_REDIS_COMMANDS = {
    "StreamCommands.xadd": {"name": 0},
    "PubSubCommands.publish": {"channel": 0},
    "PubSubCommands.spublish": {"shard_channel": 0},
}
_AWS_OPERATIONS = {"SendMessage", "SendMessageBatch", "Publish", "PublishBatch"}
_DRIVERS = (
    "kafka:KafkaBroker",
    "memory:MemoryBroker",
    "nats:NatsBroker",
    "rabbitmq:RabbitmqBroker",
    "redis:RedisBroker",
    "servicebus:ServiceBusBroker",
    "sqlite:EmbeddedBroker",
    "sqs:SqsBroker",
)


def patch_brokers(undo: ExitStack) -> None:
    """Patch the installed clients until `undo` closes."""
    for method, positions in _DESTINATIONS.items():
        surround(undo, method, partial(_by_arguments, positions))
    for package in ("redis", "valkey"):  # their sync, async and pipeline classes share these
        for method, positions in _REDIS_COMMANDS.items():
            surround(undo, f"{package}.commands.core:{method}", partial(_by_arguments, positions))
    for package in ("azure.servicebus", "azure.servicebus.aio"):
        for method in ("send_messages", "schedule_messages"):
            surround(undo, f"{package}:ServiceBusSender.{method}", _service_bus)
    surround(undo, "nats.aio.client:Client.publish", _nats)
    surround(undo, "botocore.client:BaseClient._make_api_call", _aws)
    for driver in _DRIVERS:
        surround(undo, f"postroom.brokers.{driver}.publish", _driver)


def _publishing(destination: str, key: str | None = None) -> Block:
    if called_from("celery.backends.", "celery.events."):  # a task's result or state
        return nullcontext()
    return sending("message", f"message to {destination or 'a broker'}", key)


def _by_arguments(positions: dict[str, int], client: object, /, *args: Any, **kwargs: Any) -> Block:
    parts = []
    for name, position in positions.items():
        value = args[position] if position < len(args) else kwargs.get(name)
        if value is None:  # a producer of kombu has defaults
            value = getattr(client, name, None)
        value = getattr(value, "name", value)
        if value:
            parts.append(value.decode(errors="replace") if isinstance(value, bytes) else str(value))
    return _publishing("/".join(parts))


def _service_bus(sender: Any, /, *_: object, **__: object) -> Block:
    return _publishing(sender.entity_name)


def _nats(_client: object, subject: str, *_: object, **options: Any) -> Block:
    if subject.startswith(("$", "_INBOX.")):  # API calls, acknowledgements and replies
        return nullcontext()
    headers = options.get("headers") or {}
    return _publishing(subject, headers.get("Nats-Msg-Id"))


def _aws(client: Any, operation_name: str, api_params: dict[str, Any]) -> Block:
    if operation_name not in _AWS_OPERATIONS:
        return nullcontext()
    target = api_params.get("QueueUrl") or api_params.get("TopicArn") or "AWS"
    # An `allow` may name the HTTP request.
    host = urlsplit(client.meta.endpoint_url).netloc.rpartition("@")[2]
    destination = f"{target.rpartition('/')[2]} (POST {host}/)"
    return _publishing(destination, api_params.get("MessageDeduplicationId"))


def _driver(broker: Any, /, *_: object, **__: object) -> Block:
    """Record only a direct call, which bypasses the outbox."""
    callers = (name for name, _ in frames() if not name.startswith("postroom.testing.effects."))
    caller = next(callers, None)
    if caller is None or caller.startswith("postroom.") or called_from("postroom.relay."):
        # The driver may call its client from another thread or task.
        return scoped(Scope(in_client=True))
    return _publishing(f"the {broker.name} broker")
