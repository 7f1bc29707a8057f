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
from postroom.lab.brokers.base import LEASE, Grave
from postroom.lab.brokers.rabbitmq.amqp import Content, Missing, Wire
from postroom.lab.brokers.rabbitmq.reader import MOST, Ears, consume, empty, ids, ready
from postroom.lab.errors import Unusable
from postroom.lab.servers.rabbitmq import make_vhost, remove_vhost
from postroom.lab.shop import CONSUMERS, TOPIC

VHOST, NAMES, DELAYS = "vhost", "names", "delays"
"""What to clean up: a virtual host, or the queues or delay queues in a user's virtual host."""
_LEVELS = 16
_DELAY = "postroom.delay.quorum."
_HEARTBEAT = timedelta(seconds=1)
_CONNECT = timedelta(seconds=2)


def address(
    url: str,
    *,
    exchange: str = "postroom",
    made: str = VHOST,
    management: str,
    shared: bool = False,
) -> str:
    """Return a shop's RabbitMQ URL, with the options that its processes need."""
    return urls.address(
        url,
        exchange=exchange,
        made=made,
        management=management,
        shared="1" if shared else "",
    )


class RabbitmqShop:
    """The `ShopBroker` for RabbitMQ."""

    topic = TOPIC
    tells_hands = False
    lease = LEASE
    proxy_port = 0

    def __init__(self, address: str) -> None:
        """Use the server, virtual host and exchange in this URL."""
        self.url, options = urls.parted(address)
        self._address = address
        self._exchange = options["exchange"]
        self._made = options["made"]
        self._management = options["management"]
        self._shared = bool(options.get("shared"))
        self._groups: tuple[str, ...] = ()
        self._hands = Wire(self.url)
        self._ears = Ears(self.url, self._audit)

    @property
    def host(self) -> str:
        """The broker's host."""
        return self._hands.host

    @property
    def port(self) -> int:
        """The broker's port."""
        return self._hands.port

    def through(self, port: int) -> str:
        """Return the URL through a proxy on this port."""
        return urls.behind(self._address, port)

    def client(self, *, max_message_bytes: int = 262_144) -> RabbitmqBroker:
        """Return the driver."""
        return RabbitmqBroker(
            self.url,
            exchange=self._exchange,
            single_active_consumer=not self._shared,
            heartbeat=_HEARTBEAT,
            connect_timeout=_CONNECT,
            max_message_bytes=max_message_bytes,
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Apply the topology with the driver, and add the audit queue."""
        if self._made == VHOST:
            make_vhost(self._server, self._vhost)
        async with connected(self.client()) as broker:
            await broker.apply_topology({group: [TOPIC] for group in groups})
        self._groups = tuple(groups)
        self._ears.dead = {self._dead(group): group for group in groups}
        self._do(
            commands.Queue.Declare(queue=self._audit, durable=True),
            commands.Queue.Bind(queue=self._audit, exchange=self._exchange, routing_key=TOPIC),
        )

    def arrivals(self) -> Sequence[str]:
        """Return the ids in the audit queue."""
        return self._ears.heard().arrivals

    def left(self) -> tuple[int, str]:
        """Count the ready messages."""
        counts = [self._count(self._queue(group)) for group in self._groups]
        return sum(counts), repr(counts)

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ready and delayed ids by group; delayed ones count for every group."""
        look = Wire(self.url)
        try:
            look.call(commands.Basic.Qos(prefetch_count=MOST), commands.Basic.QosOk)
            found = {group: ids(self._all(look, self._queue(group))) for group in self._groups}
            delayed: set[str] = set()
            if self._groups:
                for level in range(_LEVELS):
                    delayed |= ids(self._all(look, f"{_DELAY}{level:02}"))
        finally:
            look.close()
        return {group: ready | delayed for group, ready in found.items()}

    def graves(self) -> Sequence[Grave]:
        """Return the dead letters of all groups."""
        return self._ears.heard().graves

    def unbind(self) -> None:
        """Route all queues through one fanout exchange, then unbind that exchange."""
        queues = [self._audit, *map(self._queue, self._groups)]
        self._do(
            commands.Exchange.Declare(exchange=self._way, exchange_type="fanout", durable=True),
            *(commands.Queue.Bind(queue=queue, exchange=self._way) for queue in queues),
        )
        self.bind()
        self._do(
            *(
                commands.Queue.Unbind(queue=queue, exchange=self._exchange, routing_key=TOPIC)
                for queue in queues
            ),
            commands.Exchange.Unbind(
                destination=self._way, source=self._exchange, routing_key=TOPIC
            ),
        )

    def bind(self) -> None:
        """Bind the fanout exchange, which restores routing to all queues at once."""
        self._do(
            commands.Exchange.Bind(destination=self._way, source=self._exchange, routing_key=TOPIC)
        )

    def remove(self) -> None:
        """Delete what the lab created on the server."""
        self.close()
        match self._made:
            case "vhost":
                try:
                    remove_vhost(self._server, self._vhost)
                except OSError as error:
                    raise Unusable(f"RabbitMQ: {error}") from error
            case "names":
                queues = [name for group in CONSUMERS for name in self._queues(group)]
                self._delete([self._audit, *queues], [self._exchange, self._way])
            case _:
                levels = [f"{_DELAY}{level:02}" for level in range(_LEVELS)]
                self._delete(levels, [*levels, f"{_DELAY}end"])

    def has_delays(self) -> bool:
        """Return whether the delay queues exist."""
        try:
            self._count(f"{_DELAY}00")
        except Missing:
            return False
        return True

    def close(self) -> None:
        """Disconnect."""
        self._ears.close()
        self._hands.close()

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
    def _way(self) -> str:
        return f"{self._exchange}.lab-way"

    def _queue(self, group: str) -> str:
        return f"{self._exchange}.{group}"

    def _dead(self, group: str) -> str:
        return f"{self._exchange}.{group}.dead"

    def _queues(self, group: str) -> tuple[str, str]:
        return self._queue(group), self._dead(group)

    def _count(self, queue: str) -> int:
        """Count the ready messages in a queue."""
        return ready(self._hands, queue)

    def _do(self, *methods: Frame) -> None:
        """Call AMQP methods, waiting for the `Ok` of each."""
        for method in methods:
            kind = type(method)
            owner = commands.Queue if kind.__qualname__.startswith("Queue") else commands.Exchange
            self._hands.call(method, getattr(owner, f"{kind.__name__}Ok"))

    def _delete(self, queues: Sequence[str], exchanges: Sequence[str]) -> None:
        self._do(
            *(commands.Queue.Delete(queue=queue) for queue in queues),
            *(commands.Exchange.Delete(exchange=exchange) for exchange in exchanges),
        )
        self.close()

    def _all(self, look: Wire, queue: str) -> list[Content]:
        """Return the ready messages, which are requeued when `look` is closed."""
        if not ready(look, queue):
            return []
        consume(look, queue)
        empty(look, queue)
        return look.take()
