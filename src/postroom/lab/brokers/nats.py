"""NATS as a shop's broker, inspected with nats-py."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import TypeVar

from nats import connect
from nats.aio.client import Client
from nats.errors import Error
from nats.js import JetStreamContext
from nats.js.api import AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy, StreamConfig
from nats.js.errors import NotFoundError

from postroom.brokers.nats import NatsBroker
from postroom.lab.async_helpers import Line, connected
from postroom.lab.brokers.base import LEASE, ByName, Grave, Kind
from postroom.lab.brokers.urls import behind, host_and_port, parted
from postroom.lab.errors import Unusable
from postroom.lab.servers.nats import NatsServer, any_server

T = TypeVar("T")
_PORT = 4222
_LIMIT = 400_000
"""The stream's size limit in bytes: above most scenarios' messages, below the outbox's limit."""
_WINDOW = timedelta(seconds=0.1)
"""The shortest duplicate window, so that duplicates reach the inbox."""
_AT_ONCE = 500
_PATIENCE = 5.0
Headers = Mapping[str, str]


class NatsShop:
    """The `ShopBroker` for NATS."""

    tells_hands = True
    lease = LEASE
    proxy_port = 0

    def __init__(self, address: str) -> None:
        """Use the server and stream name in this URL."""
        self.url, options = parted(address)
        self._address = address
        self._name = options["name"]
        self.topic = f"{self._name}.order-placed"
        self.host, self.port = host_and_port(self.url, port=_PORT)
        self._groups: tuple[str, ...] = ()
        self._arrived: list[tuple[int, str]] = []
        self._line = Line()
        self._client: Client | None = None

    def greet(self) -> None:
        """Raise Unusable if JetStream is unreachable or denies access."""
        self._ask(lambda stream: stream.account_info())

    def through(self, port: int) -> str:
        """Return the URL through a proxy on this port."""
        return behind(self._address, port)

    def client(self, *, max_message_bytes: int = 262_144) -> NatsBroker:
        """Return the driver."""
        return NatsBroker(
            self.url,
            stream=self._name,
            duplicate_window=_WINDOW,
            ack_wait=timedelta(seconds=2),
            heartbeat=timedelta(seconds=1),
            connect_timeout=timedelta(seconds=2),
            max_message_bytes=max_message_bytes,
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Apply the topology with the driver, and set the stream's size limit."""
        async with connected(self.client()) as broker:
            await broker.apply_topology({group: [self.topic] for group in groups})
        self._groups = tuple(groups)
        self._change(lambda config: replace(config, max_msg_size=_LIMIT))
        self.bind()

    def arrivals(self) -> Sequence[str]:
        """Return the ids of all messages of the stream."""
        after = self._arrived[-1][0] if self._arrived else 0
        fresh = self._ask(lambda stream: _read(stream, self._name, self.topic, after))
        self._arrived += [(number, _id(headers)) for number, headers in fresh]
        return [id_ for _, id_ in self._arrived]

    def left(self) -> tuple[int, str]:
        """Count each group's undelivered and unacknowledged messages."""
        states = [self._state(group) for group in self._groups]
        return sum(map(_left, states)), repr([(one.delivered, one.ack_floor) for one in states])

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ids above each group's ack floor, or none if it has nothing pending."""
        self.arrivals()
        found = {}
        for group in self._groups:
            state = self._state(group)
            floor = (state.ack_floor.stream_seq if state.ack_floor else 0) or 0
            above = {id_ for number, id_ in self._arrived if number > floor}
            found[group] = above if _left(state) else set()
        return found

    def graves(self) -> Sequence[Grave]:
        """Return the messages of the dead-letter stream."""
        dead = f"{self._name}-dead"
        return [
            Grave(
                group=group,
                message_id=_id(headers),
                key=headers.get("postroom-key"),
                reason=headers.get("postroom-reason", ""),
                died_at=int(headers.get("postroom-died-at", 0)) / 1_000_000,
            )
            for group in self._groups
            for _, headers in self._ask(_reads(dead, f"{dead}.{group}"))
        ]

    def unbind(self) -> None:
        """Remove the topic from the stream's subjects."""
        self._change(lambda config: replace(config, subjects=self._others(config)))

    def bind(self) -> None:
        """Add the topic to the stream's subjects."""
        self._change(lambda config: replace(config, subjects=[*self._others(config), self.topic]))

    def remove(self) -> None:
        """Delete the streams."""
        for name in (self._name, f"{self._name}-dead", f"{self._name}-tries"):
            self._ask(_deletes(name))
        self._arrived, self._groups = [], ()
        self.close()

    def close(self) -> None:
        """Disconnect."""
        client, self._client = self._client, None
        if client is not None:
            self._line.run(client.close())
        self._line.close()

    def _others(self, config: StreamConfig) -> list[str]:
        return [subject for subject in config.subjects or [] if subject != self.topic]

    def _state(self, group: str) -> ConsumerInfo:
        state: ConsumerInfo = self._ask(lambda stream: stream.consumer_info(self._name, group))
        return state

    def _change(self, how: Callable[[StreamConfig], StreamConfig]) -> None:
        async def change(stream: JetStreamContext) -> None:
            config = (await stream.stream_info(self._name)).config
            await stream.update_stream(how(config))

        self._ask(change)

    def _ask(self, work: Callable[[JetStreamContext], Awaitable[T]]) -> T:
        """Run a JetStream request, connecting if necessary. Raises Unusable."""

        async def ask() -> T:
            if self._client is None or not self._client.is_connected:
                self._client = await connect(
                    self.url, allow_reconnect=False, connect_timeout=2, error_cb=_heard
                )
            return await work(self._client.jetstream(timeout=_PATIENCE))

        try:
            return self._line.run(ask())
        except (Error, OSError, TimeoutError) as error:
            raise Unusable(f"NATS: {str(error) or type(error).__name__}") from error


async def _heard(_: Exception) -> None:
    """Ignore a connection error: the next request fails and reports it."""


async def _read(
    stream: JetStreamContext, name: str, subject: str, after: int
) -> Sequence[tuple[int, Headers]]:
    """Return the messages after sequence number `after`, using an ephemeral consumer."""
    config = ConsumerConfig(
        ack_policy=AckPolicy.NONE,
        deliver_policy=DeliverPolicy.BY_START_SEQUENCE,
        opt_start_seq=after + 1,
    )
    look = await stream.pull_subscribe(subject, stream=name, config=config)
    try:
        left = (await look.consumer_info()).num_pending or 0
        found: list[tuple[int, Headers]] = []
        while len(found) < left:
            some = await look.fetch(min(left - len(found), _AT_ONCE), timeout=_PATIENCE)
            found += [(one.metadata.sequence.stream, one.headers or {}) for one in some]
        return found
    finally:
        await look.unsubscribe()


def _reads(
    name: str, subject: str
) -> Callable[[JetStreamContext], Awaitable[Sequence[tuple[int, Headers]]]]:
    return lambda stream: _read(stream, name, subject, 0)


def _deletes(name: str) -> Callable[[JetStreamContext], Awaitable[None]]:
    async def delete(stream: JetStreamContext) -> None:
        try:
            await stream.delete_stream(name)
        except NotFoundError:
            return

    return delete


def _left(state: ConsumerInfo) -> int:
    return (state.num_pending or 0) + (state.num_ack_pending or 0)


def _id(headers: Headers) -> str:
    return headers.get("postroom-id") or headers.get("Nats-Msg-Id", "")


class NatsKind(ByName):
    """Isolates each shop with its own stream."""

    def server(self, home: Path | None = None) -> NatsServer:
        """Return a server, not started."""
        return any_server(home=home)

    def shop(self, address: str) -> NatsShop:
        """Return the `ShopBroker` for this URL."""
        return NatsShop(address)


KIND: Kind = NatsKind()
