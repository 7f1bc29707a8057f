"""ElasticMQ as a shop's broker, behind a proxy that runs in the lab's own process."""

import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial

from postroom.brokers.sqs import SqsBroker
from postroom.lab.async_helpers import run_shielded
from postroom.lab.brokers.base import (
    BrokerBackend,
    DeadLetter,
    FaultCounters,
    Proxyable,
    RequestFault,
    UrlFactory,
)
from postroom.lab.brokers.urls import host_and_port, split_options, with_options
from postroom.lab.errors import Unavailable
from postroom.lab.servers.elasticmq import any_server
from postroom.lab.servers.postgresql import free_port
from postroom.lab.servers.sqs_proxy.protocol import ACCOUNT, ErrorReply, Fields, Upstream, metadata
from postroom.lab.servers.sqs_proxy.server import SqsProxy
from postroom.lab.servers.sqs_proxy.topic import Queue
from postroom.lab.shop import CONSUMERS, TOPIC

_COUNTS = ("ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible")


class SqsShop(Proxyable):
    """The `ShopBroker` for SQS: one topic, and a FIFO queue for each group."""

    topic = TOPIC
    reports_unacked = True
    lease = 4.0
    """The first publish has to load the SDK's service models."""
    lock_duration = 3.0
    host = "127.0.0.1"

    def __init__(self, shop_url: str) -> None:
        """Use the server, name and proxy port in this URL."""
        self._url, self._options = split_options(shop_url)
        self._prefix = f"{self._options['name']}-"
        self._upstream = Upstream(host_and_port(self._options["endpoint"], port=0)[1])
        self.port = int(self._options["port"])
        self.detects_duplicates = False
        """Off by default, so that duplicates reach the inbox."""
        self._queues: dict[str, Queue] = {}
        self._running_proxy: SqsProxy | None = None

    def proxied_url(self, port: int) -> str:
        """Return the URL through a TCP proxy on this port."""
        return with_options(self._url, **{**self._options, "port": str(port)})

    def client(self, *, max_message_bytes: int = 262_144) -> SqsBroker:
        """Return the driver."""
        # Some settings of the SDK query the metadata service even with explicit credentials.
        os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
        return SqsBroker(
            self._url,
            endpoint=f"http://{self.host}:{self.port}",
            account=ACCOUNT,
            prefix=self._prefix,
            visibility_timeout=timedelta(seconds=self.lock_duration),
            wait_time=timedelta(seconds=1),
            connect_timeout=timedelta(seconds=5),
            max_message_bytes=max_message_bytes,
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Start the proxy, create the queues and subscribe them."""
        self._running_proxy = self._running_proxy or SqsProxy(self.port, self._upstream)
        create = partial(self._upstream.call, "CreateQueue", Attributes={"FifoQueue": "true"})

        def create_queues() -> None:
            for name in self._queue_names(groups):
                create(QueueName=name)

        await run_shielded(create_queues)
        self._queues = {group: Queue(self._upstream, self._name(group)) for group in groups}
        self._proxy.topic.queues = {queue.name: queue for queue in self._queues.values()}
        self._proxy.topic.detects_duplicates = self.detects_duplicates
        self.bind()

    def arrivals(self) -> Sequence[str]:
        """Return the ids of the messages that the topic accepted."""
        return list(self._proxy.topic.arrivals)

    def left(self) -> tuple[int, str]:
        """Count the messages in ElasticMQ, including invisible ones."""
        count = 0
        for queue in self._queues.values():
            reply = self._upstream.call("GetQueueAttributes", queue.name, AttributeNames=_COUNTS)
            count += sum(int(reply["Attributes"][name]) for name in _COUNTS)
        return count, str(self.counters().acquired_locks)

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ids in each queue."""
        return {group: queue.waiting() for group, queue in self._queues.items()}

    def dead_letters(self) -> Sequence[DeadLetter]:
        """Return the messages of the dead-letter queues."""
        return [
            DeadLetter(
                group=group,
                message_id=fields["id"],
                key=fields.get("key"),
                reason=fields["rejection"]["reason"],
                died_at=fields["rejection"]["at"] / 1_000_000,
            )
            for group in self._queues
            for fields in map(metadata, self._read(self._name(f"{group}-dead")))
        ]

    def unbind(self) -> None:
        """Report the topic as missing."""
        self._proxy.topic.exists = False

    def bind(self) -> None:
        """Restore the topic."""
        self._proxy.topic.exists = True

    def block_publishes(self) -> None:
        """Report the topic's encryption key as disabled."""
        self._proxy.topic.blocked = True

    def unblock_publishes(self) -> None:
        """Accept publishes again."""
        self._proxy.topic.blocked = False

    def purge(self, group: str) -> None:
        """Delete the group's messages."""
        self._queues[group].purge()

    def counters(self, group: str | None = None) -> FaultCounters:
        """Return the counters. A timeout counts as expired when its message is delivered again."""
        queues, throttled = self._queues_of(group), self._proxy.throttled.copy()
        return FaultCounters(
            throttled=throttled.total() if group is None else throttled[self._name(group)],
            expired_locks=sum(queue.counts["expired"] for queue in queues),
            acquired_locks=sum(queue.counts["delivered"] for queue in queues),
            dropped_duplicates=self._proxy.topic.dropped_duplicates,
        )

    def expire_locks(self, group: str | None) -> int:
        """End the visibility timeouts."""
        return sum(queue.expire() for queue in self._queues_of(group))

    def cut_connections(self) -> int:
        """Close the connections to the proxy."""
        return self._proxy.cut_connections()

    def throttle(self, per_second: int | None) -> None:
        """Divide the limit evenly among the topic and the queues."""
        self._proxy.per_second = per_second and per_second // (1 + len(self._queues))

    def fail_next(self, action: str, fault: RequestFault) -> None:
        """Schedule a fault in the proxy."""
        self._proxy.pending_faults[action] = fault

    def has_failed(self, action: str) -> bool:
        """Return whether the scheduled fault has happened."""
        return action not in self._proxy.pending_faults

    def remove(self) -> None:
        """Delete the topic and the queues."""
        if self._running_proxy is not None:
            self.unbind()
        self._queues = {}
        for name in self._queue_names(CONSUMERS):
            with suppress(ErrorReply):  # it does not exist
                self._upstream.call("DeleteQueue", name)
        self._upstream.close()

    def close(self) -> None:
        """Stop the proxy, if this object started it."""
        proxy, self._running_proxy = self._running_proxy, None
        if proxy is not None:
            proxy.close()
        self._upstream.close()

    @property
    def _proxy(self) -> SqsProxy:
        if self._running_proxy is None:
            raise Unavailable("the proxy runs only in the process that created the queues")
        return self._running_proxy

    def _name(self, name: str) -> str:
        return f"{self._prefix}{name}.fifo"

    def _queue_names(self, groups: Sequence[str]) -> Iterator[str]:
        return (self._name(group + suffix) for group in groups for suffix in ("-dead", ""))

    def _queues_of(self, group: str | None) -> Collection[Queue]:
        return self._queues.values() if group is None else [self._queues[group]]

    def _read(self, queue: str) -> list[Fields]:
        """Receive all messages, which must have distinct message groups, and release them."""
        call, messages = partial(self._upstream.call, queue=queue), []
        while batch := call("ReceiveMessage", MessageAttributeNames=["All"]).get("Messages"):
            messages += batch
        for message in messages:
            handle = message["ReceiptHandle"]
            call("ChangeMessageVisibility", ReceiptHandle=handle, VisibilityTimeout=0)
        return messages


class SqsBackend(BrokerBackend):
    """Isolates each shop with its own name prefix and proxy."""

    def url_factory(self, url: str) -> UrlFactory:
        """Return a `UrlFactory` that adds the name and a port for the shop's proxy."""
        server, options = split_options(url)
        return lambda name, _: with_options(server, name=name, port=str(free_port()), **options)


BACKEND = SqsBackend(server=lambda home: any_server(home=home), shop=SqsShop, stand_in="ElasticMQ")
