"""Operations know which consumers read a route's destination."""

import pytest

from postroom import Message, Postroom, Route, Source
from postroom.operations.groups import receives

RABBITMQ, REDIS, NATS = "amqp://127.0.0.1", "redis://127.0.0.1", "nats://127.0.0.1"
SQS = "sqs://eu-west-1"
SERVICE_BUS = "servicebus://user:key@127.0.0.1"
QUEUE_URL = "https://sqs.eu-west-1.amazonaws.com/123456789012/a"


@pytest.mark.parametrize(
    ("broker", "route", "source", "expected"),
    [
        (RABBITMQ, Route(exchange="a"), Source(exchanges={"a": ["job.*"]}), True),
        (RABBITMQ, Route(exchange="a"), Source(exchanges={"a": ["x"], "b": ["#"]}), False),
        (RABBITMQ, Route(exchange="{type}"), Source(exchanges={"flow": []}), True),
        (RABBITMQ, Route(exchange="a"), Source(exchanges=["b"], topics=["#"]), False),
        (RABBITMQ, Route(exchange="a"), Source(exchanges={"a": {"region": "eu"}}), True),
        (RABBITMQ, Route(exchange="a"), Source(queue="b"), True),
        (RABBITMQ, Route(exchange=""), Source(queue="job.done"), True),
        (RABBITMQ, Route(queue="a"), Source(queue="b", topics=["#"]), False),
        (REDIS, Route(stream="a"), Source(stream="a", group="old"), True),
        (REDIS, Route(stream="a"), Source(stream="b"), False),
        (NATS, Route(stream="a"), Source(stream="a", topics=["job.>"]), True),
        (NATS, Route(stream="a"), Source(stream="a", topics=["other.>"]), False),
        (SQS, Route(queue="a"), Source(queue=QUEUE_URL), True),
        (SERVICE_BUS, Route(queue="a"), Source(topics=["a"], group="old"), True),
        ("memory://", Route(queue="a"), Source(queue="b", topics=["job.done"]), True),
    ],
)
def test_a_source_is_compared_with_the_destination(tmp_path, broker, route, source, expected):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=broker, routes=[route])
    consumer = app.consumer("tracker", source=source)
    consumer.on("flow", into=dict)(lambda _: None)
    message = Message(type="flow", topic="job.done", payload=b"{}")

    assert receives(app, consumer, route, message) is expected
