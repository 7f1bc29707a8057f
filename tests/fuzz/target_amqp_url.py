"""An AMQP URL gives an address, or ValueError. Nothing connects."""

from contextlib import suppress

from postroom.brokers.rabbitmq.url import normalized, parse

SEEDS = [
    b"amqp://ann:p%40w@a:1,[::1]:2/%2F",
    b"amqp://ann@a//;amqp://ann@b//",
    b"amqps://a?heartbeat=60&verify=verify_none&auth_mechanism=external&connection_timeout=1.5",
    b"amqp://a:" + b"9" * 50,
    b"amqp://" + b"a," * 20,
]


def check(data: bytes) -> None:
    url = data.decode(errors="surrogateescape")
    with suppress(ValueError):
        parse(url, {})
    with suppress(ValueError):
        for node in parse(normalized(url).partition("?")[0], {}).nodes:
            assert node.host
            assert 0 < node.port < 2**16
