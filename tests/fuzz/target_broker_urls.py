"""A Kafka, NATS, Redis or Service Bus URL gives an address, or ValueError. Nothing connects."""

from contextlib import suppress

from postroom.brokers.kafka import url as kafka
from postroom.brokers.nats import url as nats
from postroom.brokers.redis import url as redis
from postroom.brokers.servicebus import url as servicebus
from postroom.brokers.sqs import url as sqs

SEEDS = [
    b"kafka://ann:p%40w@a:1,[::1]:2/?linger.ms=5&acks=all",
    b"kafka+ssl://a:1,kafka+ssl://b:2",
    b"nats://ann:pw@a:1, tls://ann:pw@b",
    b"nats://token@" + b"a," * 2000,
    b"nats://a:" + b"9" * 5000,
    b"redis://ann:pw@[::1]:1/2?socket_connect_timeout=1e3&db=3&protocol=3",
    b"rediss://a?ssl_cert_reqs=CERT_NONE&ssl_check_hostname=false&password=x&ssl=true",
    b"Endpoint=sb://a.b/;SharedAccessKeyName=n;SharedAccessKey=k+/=;EntityPath=q",
    b"servicebus://n:k%2F@[::1]:1?emulator=true",
    b"sqs://id:k%2F@us-gov-west-1/",
]


def check(data: bytes) -> None:
    url = data.decode(errors="surrogateescape")
    servers = []
    for driver in (kafka, nats):
        with suppress(ValueError):
            servers += driver.parse(url, {}).servers
    with suppress(ValueError):
        found = redis.parse(url, {})
        servers.append(f"{found.host}:{found.port}")
    with suppress(ValueError):
        assert servicebus.parse(url).host
    with suppress(ValueError):
        assert sqs.parse(url).region.isascii()
    for server in servers:
        host, _, port = server.rpartition(":")
        assert host
        assert 0 < int(port) < 2**16
