"""The measurements of the brokers, each on a server that is given or started for them."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.brokers import kafka, latency, nats, partitions, publish, rabbitmq, redis, relay
from bench.brokers.benchmark import BrokerBenchmark
from bench.postgresql import server as postgresql
from bench.postgresql.database import prepared
from bench.report import Measure, Result
from bench.scale import server_scale

BENCHMARKS: Mapping[str, BrokerBenchmark] = {
    "rabbitmq": rabbitmq.CLASSIC,
    "rabbitmq-quorum": rabbitmq.QUORUM,
    "kafka": kafka.BENCHMARK,
    "nats": nats.BENCHMARK,
    "redis": redis.BENCHMARK,
    "redis-disk": redis.ON_DISK,
}
"""By the name that `--broker` takes."""
SCHEMES: Mapping[str, str] = {
    "amqp": "rabbitmq",
    "amqps": "rabbitmq",
    "kafka": "kafka",
    "nats": "nats",
    "redis": "redis",
}
"""The benchmark of a server whose address is given."""
NAMES = ("publish", "receive", "relay", "latency", "partitions")


def find_benchmark(broker: str) -> BrokerBenchmark | None:
    """Return what is measured there, for a name or an address; None if it is neither."""
    scheme, address, _ = broker.partition("://")
    return BENCHMARKS.get(SCHEMES.get(scheme, "") if address else broker)


def names(benchmark: BrokerBenchmark) -> Sequence[str]:
    """Return the measurements that apply to this broker."""
    possible = {"receive": benchmark.received is not None, "partitions": benchmark.has_partitions}
    return [name for name in NAMES if possible.get(name, True)]


@contextmanager
def opened(
    broker: str, store: str, folder: Path | None, *, quick: bool
) -> Iterator[tuple[str, Mapping[str, Measure]]]:
    """Yield a description of the servers, and the measurements on them."""
    benchmark = find_benchmark(broker)
    assert benchmark is not None
    scale = server_scale(quick=quick)
    with ExitStack() as stack:
        url = stack.enter_context(benchmark.serve(broker))
        database_url, origin = stack.enter_context(postgresql.server(store, folder))
        facts = [
            asyncio.run(benchmark.version(url)),
            asyncio.run(postgresql.described(database_url, origin)),
        ]

        def relays(directory: Path) -> Iterator[Result]:
            with prepared(database_url, "relay", directory) as database:
                yield from relay.measure(benchmark, url, database, scale)

        def latencies(directory: Path) -> Iterator[Result]:
            with (
                prepared(database_url, "shop", directory) as shop,
                prepared(database_url, "billing", directory) as billing,
            ):
                yield from latency.measure(benchmark, url, shop, billing, scale)

        def scaling(directory: Path) -> Iterator[Result]:
            with prepared(database_url, "partitions", directory) as database:
                yield from partitions.measure(benchmark, url, database, scale)

        measurements: dict[str, Measure] = {
            "publish": lambda _: publish.measure(benchmark, url, scale),
            "receive": lambda _: publish.measure_receive(benchmark, url, scale),
            "relay": relays,
            "latency": latencies,
            "partitions": scaling,
        }
        yield ", ".join(facts), {name: measurements[name] for name in names(benchmark)}
