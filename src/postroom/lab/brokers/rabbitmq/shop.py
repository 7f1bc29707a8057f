"""RabbitMQ as a shop's broker, inspected with a separate AMQP client.

AMQP reports ready messages but not unacknowledged ones, so every published message is also routed
to an audit queue.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from urllib.parse import urlsplit

from pamqp import commands
from pamqp.base import Frame

from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.lab.async_helpers import connected
from postroom.lab.brokers import urls
from postroom.lab.brokers.base import LEASE, DeadLetter, Proxyable
from postroom.lab.brokers.rabbitmq.amqp import AmqpClient, Delivered, NotFound
from postroom.lab.brokers.rabbitmq.reader import (
    MAX_PREFETCH,
    AuditReader,
    consume,
    ids,
    ready,
    receive_all,
)
from postroom.lab.errors import Unavailable
from postroom.lab.servers.rabbitmq import make_vhost, remove_vhost
from postroom.lab.shop import CONSUMERS, TOPIC

VHOST, NAMES, DELAYS = "vhost", "names", "delays"
"""What to clean up: a virtual host, or the queues or delay queues in a user's virtual host."""
_LEVELS = 16
_DELAY = "postroom.delay.quorum."
_HEARTBEAT = timedelta(seconds=1)
_CONNECT = timedelta(seconds=2)


def build_url(
    url: str,
    *,
    exchange: str = "postroom",
    cleanup: str = VHOST,
    management: str,
    shared: bool = False,
) -> str:
    """Return a shop's RabbitMQ URL, with the options that its processes need."""
    return urls.with_options(
        url,
        exchange=exchange,
        cleanup=cleanup,
        management=management,
        shared="1" if shared else "",
    )


class RabbitmqShop(Proxyable):
    """The `ShopBroker` for RabbitMQ."""

    topic = TOPIC
    reports_unacked = False
    lease = LEASE

    def __init__(self, shop_url: str) -> None:
        """Use the server, virtual host and exchange in this URL."""
        self.url, options = urls.split_options(shop_url)
        self._shop_url = shop_url
        self._exchange = options["exchange"]
        self._cleanup = options["cleanup"]
        self._management = options["management"]
        self._shared = bool(options.get("shared"))
        self._partitions = int(options["partitions"]) if "partitions" in options else None
        self._groups: tuple[str, ...] = ()
        self._amqp = AmqpClient(self.url)
        self.host, self.port = self._amqp.nodes[0]
        self._clustered = len(self._amqp.nodes) > 1
        self._reader = AuditReader(self.url, self._audit, quorum=self._clustered)

    def client(self, *, max_message_bytes: int = 262_144) -> RabbitmqBroker:
        """Return the driver."""
        return RabbitmqBroker(
            self.url,
            exchange=self._exchange,
            single_active_consumer=not self._shared,
            partitions=self._partitions,
            heartbeat=_HEARTBEAT,
            connect_timeout=_CONNECT,
            max_message_bytes=max_message_bytes,
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Apply the topology with the driver, and add the audit queue."""
        if self._cleanup == VHOST:
            make_vhost(self._server, self._vhost)
        async with connected(self.client()) as broker:
            await broker.apply_topology({group: [TOPIC] for group in groups})
        self._groups = tuple(groups)
        self._reader.dead = {self._dead(group): group for group in groups}
        # A classic queue would refuse every message while its node is down.
        kind = "quorum" if self._clustered else "classic"
        self._call(
            commands.Queue.Declare(
                queue=self._audit, durable=True, arguments={"x-queue-type": kind}
            ),
            commands.Queue.Bind(queue=self._audit, exchange=self._exchange, routing_key=TOPIC),
        )

    def arrivals(self) -> Sequence[str]:
        """Return the ids in the audit queue."""
        return self._reader.read().arrivals

    def left(self) -> tuple[int, str]:
        """Count the ready messages."""
        counts = [
            ready(self._amqp, queue) for group in self._groups for queue in self._queues(group)
        ]
        return sum(counts), repr(counts)

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ready and delayed ids by group; delayed ones count for every group."""
        amqp = AmqpClient(self.url)
        try:
            amqp.call(commands.Basic.Qos(prefetch_count=MAX_PREFETCH), commands.Basic.QosOk)
            found = {
                group: ids([one for queue in self._queues(group) for one in self._all(amqp, queue)])
                for group in self._groups
            }
            delayed: set[str] = set()
            if self._groups:
                for level in range(_LEVELS):
                    delayed |= ids(self._all(amqp, f"{_DELAY}{level:02}"))
        finally:
            amqp.close()
        return {group: ready | delayed for group, ready in found.items()}

    def dead_letters(self) -> Sequence[DeadLetter]:
        """Return the dead letters of all groups."""
        return self._reader.read().dead_letters

    def purge(self, group: str) -> None:
        """Delete the group's ready messages."""
        for queue in self._queues(group):
            self._amqp.call(commands.Queue.Purge(queue=queue), commands.Queue.PurgeOk)

    def unbind(self) -> None:
        """Route all queues through one fanout exchange, then unbind that exchange."""
        queues = [self._audit, *map(self._queue, self._groups)]
        self._call(
            commands.Exchange.Declare(exchange=self._fanout, exchange_type="fanout", durable=True),
            *(commands.Queue.Bind(queue=queue, exchange=self._fanout) for queue in queues),
        )
        self.bind()
        self._call(
            *(
                commands.Queue.Unbind(queue=queue, exchange=self._exchange, routing_key=TOPIC)
                for queue in queues
            ),
            commands.Exchange.Unbind(
                destination=self._fanout, source=self._exchange, routing_key=TOPIC
            ),
        )

    def bind(self) -> None:
        """Bind the fanout exchange, which restores routing to all queues at once."""
        self._call(
            commands.Exchange.Bind(
                destination=self._fanout, source=self._exchange, routing_key=TOPIC
            )
        )

    def remove(self) -> None:
        """Delete what the lab created on the server."""
        self.close()
        match self._cleanup:
            case "vhost":
                try:
                    remove_vhost(self._server, self._vhost)
                except OSError as error:
                    raise Unavailable(f"RabbitMQ: {error}") from error
            case "names":
                queues, exchanges = [self._audit], [self._exchange, self._fanout]
                for group in CONSUMERS:
                    queues += [*self._queues(group), self._dead(group)]
                    if self._partitions:
                        router = self._router(group)
                        queues.append(f"{router}.members")
                        exchanges += [router, f"{router}.fallback", f"{self._queue(group)}.members"]
                self._delete(queues, exchanges)
            case _:
                delays = [f"{_DELAY}{level:02}" for level in range(_LEVELS)]
                delays.append(f"{_DELAY}discard")
                self._delete(delays, [*delays, f"{_DELAY}end"])

    def has_delays(self) -> bool:
        """Return whether the delay queues exist."""
        try:
            ready(self._amqp, f"{_DELAY}00")
        except NotFound:
            return False
        return True

    def close(self) -> None:
        """Disconnect."""
        self._reader.close()
        self._amqp.close()

    @property
    def _server(self) -> str:
        return f"{self.url}?management={self._management}"

    @property
    def _vhost(self) -> str:
        return urlsplit(self.url).path[1:]

    @property
    def _audit(self) -> str:
        return f"{self._exchange}.lab-arrivals"

    @property
    def _fanout(self) -> str:
        return f"{self._exchange}.lab-fanout"

    def _queue(self, group: str) -> str:
        return f"{self._exchange}.{group}"

    def _dead(self, group: str) -> str:
        return f"{self._exchange}.{group}.dead"

    def _router(self, group: str) -> str:
        return f"{self._queue(group)}.p{self._partitions}"

    def _queues(self, group: str) -> list[str]:
        """Return the queues from which a group consumes."""
        if not self._partitions:
            return [self._queue(group)]
        return [f"{self._router(group)}.{number}" for number in range(self._partitions)]

    def _call(self, *methods: Frame) -> None:
        """Call AMQP methods, waiting for the `Ok` of each."""
        for method in methods:
            kind = type(method)
            owner = commands.Queue if kind.__qualname__.startswith("Queue") else commands.Exchange
            self._amqp.call(method, getattr(owner, f"{kind.__name__}Ok"))

    def _delete(self, queues: Sequence[str], exchanges: Sequence[str]) -> None:
        self._call(
            *(commands.Queue.Delete(queue=queue) for queue in queues),
            *(commands.Exchange.Delete(exchange=exchange) for exchange in exchanges),
        )
        self.close()

    def _all(self, amqp: AmqpClient, queue: str) -> list[Delivered]:
        """Return the ready messages, which are requeued when `amqp` is closed."""
        if not ready(amqp, queue):
            return []
        consume(amqp, queue)
        receive_all(amqp, queue)
        return amqp.take()
