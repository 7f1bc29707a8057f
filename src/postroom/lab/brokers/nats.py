"""NATS as a shop's broker, inspected with nats-py."""

import math
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial

from nats import connect
from nats.aio.client import Client
from nats.errors import Error
from nats.js import JetStreamContext
from nats.js.api import AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy, StreamConfig
from nats.js.errors import NotFoundError

from postroom.brokers.nats import NatsBroker
from postroom.lab.async_helpers import LoopThread, connected
from postroom.lab.brokers.base import LEASE, BrokerBackend, DeadLetter, Proxyable
from postroom.lab.brokers.urls import host_and_port, split_options
from postroom.lab.errors import Unavailable
from postroom.lab.servers.nats import any_server

_PORT = 4222
_SIZE_LIMIT = 400_000
"""The stream's size limit in bytes: above most scenarios' messages, below the outbox's limit."""
_WINDOW = timedelta(seconds=0.1)
"""The shortest duplicate window, so that duplicates reach the inbox."""
_FETCH_SIZE = 500
_TIMEOUT = 5.0
Headers = Mapping[str, str]


class NatsShop(Proxyable):
    """The `ShopBroker` for NATS."""

    reports_unacked = True
    lease = LEASE

    def __init__(self, shop_url: str) -> None:
        """Use the server and stream name in this URL."""
        self.url, options = split_options(shop_url)
        self._shop_url = shop_url
        self._name = options["name"]
        self.topic = f"{self._name}.order-placed"
        self._partitions = int(options.get("partitions", 0)) or None
        self._subject = f"{self._name}-lane.*.{self.topic}" if self._partitions else self.topic
        self.host, self.port = host_and_port(self.url, port=_PORT)
        self._groups: tuple[str, ...] = ()
        self._arrived: list[tuple[int, str]] = []
        self._loop_thread = LoopThread()
        self._client: Client | None = None

    def ping(self) -> None:
        """Raise Unavailable if JetStream is unreachable or denies access."""
        self._request(lambda stream: stream.account_info())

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
            partitions=self._partitions,
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Apply the topology with the driver, and set the stream's size limit."""
        async with connected(self.client()) as broker:
            await broker.apply_topology({group: [self.topic] for group in groups})
        self._groups = tuple(groups)
        self._change(lambda config: replace(config, max_msg_size=_SIZE_LIMIT))
        self.bind()

    def arrivals(self) -> Sequence[str]:
        """Return the ids of all messages of the stream."""
        after = self._arrived[-1][0] if self._arrived else 0
        new = self._request(lambda stream: _read(stream, self._name, self._subject, after))
        self._arrived += [(number, _id(headers)) for number, headers in new]
        return [id_ for _, id_ in self._arrived]

    def left(self) -> tuple[int, str]:
        """Count each group's undelivered and unacknowledged messages."""
        states = [state for group in self._groups for state in self._states(group)]
        return sum(map(_left, states)), repr([(one.delivered, one.ack_floor) for one in states])

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ids above each group's ack floor, or none if it has nothing pending."""
        self.arrivals()
        found = {}
        for group in self._groups:
            floors = [_floor(state) for state in self._states(group) if _left(state)]
            floor = min(floors, default=math.inf)
            found[group] = {id_ for number, id_ in self._arrived if number > floor}
        return found

    def dead_letters(self) -> Sequence[DeadLetter]:
        """Return the messages of the dead-letter stream."""
        dead = f"{self._name}-dead"
        return [
            DeadLetter(
                group=group,
                message_id=_id(headers),
                key=headers.get("postroom-key"),
                reason=headers.get("postroom-reason", ""),
                died_at=int(headers.get("postroom-died-at", 0)) / 1_000_000,
            )
            for group in self._groups
            for _, headers in self._request(partial(_read, name=dead, subject=f"{dead}.{group}"))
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
            self._request(partial(_delete, name=name))
        self._arrived, self._groups = [], ()
        self.close()

    def close(self) -> None:
        """Disconnect."""
        client, self._client = self._client, None
        if client is not None:
            self._loop_thread.run(client.close())
        self._loop_thread.close()

    def _others(self, config: StreamConfig) -> list[str]:
        return [subject for subject in config.subjects or [] if subject != self.topic]

    def _states(self, group: str) -> list[ConsumerInfo]:
        count = self._partitions or 0
        names = [f"{group}@{number}of{count}" for number in range(count)]
        return [self._state(name) for name in names or [group]]

    def _state(self, name: str) -> ConsumerInfo:
        state: ConsumerInfo = self._request(lambda stream: stream.consumer_info(self._name, name))
        return state

    def _change(self, how: Callable[[StreamConfig], StreamConfig]) -> None:
        async def change(stream: JetStreamContext) -> None:
            config = (await stream.stream_info(self._name)).config
            await stream.update_stream(how(config))

        self._request(change)

    def _request[T](self, work: Callable[[JetStreamContext], Awaitable[T]]) -> T:
        """Run a JetStream request, connecting if necessary. Raises Unavailable."""

        async def request() -> T:
            if self._client is None or not self._client.is_connected:
                self._client = await connect(
                    self.url, allow_reconnect=False, connect_timeout=2, error_cb=_ignore_error
                )
            return await work(self._client.jetstream(timeout=_TIMEOUT))

        try:
            return self._loop_thread.run(request())
        except (Error, OSError, TimeoutError) as error:
            raise Unavailable(f"NATS: {str(error) or type(error).__name__}") from error


async def _ignore_error(_: Exception) -> None:
    """Ignore a connection error: the next request fails and reports it."""


async def _read(
    stream: JetStreamContext, name: str, subject: str, after: int = 0
) -> Sequence[tuple[int, Headers]]:
    """Return the messages after sequence number `after`, using an ephemeral consumer."""
    config = ConsumerConfig(
        ack_policy=AckPolicy.NONE,
        deliver_policy=DeliverPolicy.BY_START_SEQUENCE,
        opt_start_seq=after + 1,
    )
    subscription = await stream.pull_subscribe(subject, stream=name, config=config)
    try:
        left = (await subscription.consumer_info()).num_pending or 0
        found: list[tuple[int, Headers]] = []
        while len(found) < left:
            some = await subscription.fetch(min(left - len(found), _FETCH_SIZE), timeout=_TIMEOUT)
            found += [(one.metadata.sequence.stream, one.headers or {}) for one in some]
        return found
    finally:
        await subscription.unsubscribe()


async def _delete(stream: JetStreamContext, name: str) -> None:
    with suppress(NotFoundError):
        await stream.delete_stream(name)


def _floor(state: ConsumerInfo) -> int:
    return (state.ack_floor.stream_seq if state.ack_floor else 0) or 0


def _left(state: ConsumerInfo) -> int:
    return (state.num_pending or 0) + (state.num_ack_pending or 0)


def _id(headers: Headers) -> str:
    return headers.get("postroom-id") or headers.get("Nats-Msg-Id", "")


BACKEND = BrokerBackend(server=lambda home: any_server(home=home), shop=NatsShop)
