"""Call the blocking SDK from the event loop, with timeouts, and resolve names to URLs and ARNs."""

import asyncio
import json
import random
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import boto3
from botocore import xform_name
from botocore.config import Config

from postroom.broker import APPLY
from postroom.brokers.client import CLOSED
from postroom.brokers.sqs import errors
from postroom.brokers.sqs.names import FIFO, Source
from postroom.brokers.sqs.url import Address
from postroom.errors import BrokerUnavailable
from postroom.process.daemon_threads import DaemonThreads

BATCH = 10
"""The most entries in one request."""
Fields = dict[str, Any]
Retryable = tuple[type[BrokerUnavailable], ...]
TRANSIENT: Retryable = (errors.Throttled, errors.ServerError, errors.ConnectionLost)
"""Errors after which an idempotent request is repeated."""
SOURCE_FIX = "correct Source(queue=...), or ask its owner for access"

_MAX_CONNECTIONS = 256
_RETRY_DELAYS = (0.05, 0.1, 0.2, 0.4, 0.8)
_TARGETS = ("QueueUrl", "QueueName", "TopicArn", "Name")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The connection options; times are in seconds."""

    address: Address
    session: Any = field(repr=False)
    profile: str | None
    account: str | None
    cacertfile: str | None
    timeout: float
    wait_time: int
    visibility_timeout: int


class Client:
    """The SDK's clients, created on first use. Methods raise the classes of `errors`."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self._session = options.session
        self._account = options.account
        self._clients: dict[str, Any] = {}
        self._creating = threading.Lock()
        """The SDK's clients are thread-safe, but its sessions are not."""
        self._queue_urls: dict[str, str] = {}
        self.receive_limits: dict[str, int | None] = {}
        """The `maxReceiveCount` of each queue whose attributes were read; None without one."""
        self._threads = DaemonThreads("postroom-sqs", idle_seconds=1)
        self._closed = False

    def close(self) -> None:
        """Close the idle connections, and refuse further requests."""
        self._closed = True
        for client in tuple(self._clients.values()):
            client.close()

    async def call(self, action: str, *, retry: Retryable = TRANSIENT, **parameters: Any) -> Fields:
        """Make a request such as `sqs:GetQueueUrl`; repeat it a few times after `retry` errors."""
        for delay in _retry_delays():
            try:
                return await self._request(action, parameters)
            except retry as error:
                # A long poll may still be running on the server, and take messages. ElasticMQ can
                # even delete all of a queue's messages if two polls with one attempt id overlap.
                may_be_running = not isinstance(error, errors.Throttled)
                poll_seconds = parameters.get("WaitTimeSeconds", 0) if may_be_running else 0
                await asyncio.sleep(poll_seconds + delay)
        return await self._request(action, parameters)

    async def call_batch(
        self, action: str, entries: Sequence[Fields], *, retry: Retryable = TRANSIENT, **target: str
    ) -> list[BrokerUnavailable | None]:
        """Return one result for each entry, and never raise; only failed entries are repeated."""
        pending = {str(number): entry for number, entry in enumerate(entries)}
        results: dict[str, BrokerUnavailable | None] = {}
        delays = _retry_delays()
        while True:
            results |= await self._request_batch(action, pending, target)
            pending = {name: pending[name] for name in pending if isinstance(results[name], retry)}
            if not pending or (delay := next(delays, None)) is None:
                return [results[str(number)] for number in range(len(entries))]
            await asyncio.sleep(delay)

    async def list_all(self, action: str, member: str, **parameters: Any) -> list[Any]:
        """Return the items of all pages."""
        items: list[Any] = []
        while True:
            page = await self.call(action, **parameters)
            items += page.get(member, ())
            if not page.get("NextToken"):
                return items
            parameters["NextToken"] = page["NextToken"]

    async def queue_url(self, name: str, *, cached: bool = True) -> str:
        """Return a queue's URL, which `name` may already be. Raises NotFound."""
        if "/" in name:
            return name
        if not cached or name not in self._queue_urls:
            try:
                reply = await self.call("sqs:GetQueueUrl", QueueName=name)
            except errors.NotFound:
                raise missing("queue", name) from None
            self._queue_urls[name] = reply["QueueUrl"]
        return self._queue_urls[name]

    async def queue_attributes(self, name: str) -> dict[str, str] | None:
        """Return a queue's settings and counts; None if it does not exist."""
        try:
            url = await self.queue_url(name)
            reply = await self.call("sqs:GetQueueAttributes", QueueUrl=url, AttributeNames=["All"])
        except errors.NotFound:
            return None
        attributes = dict(reply["Attributes"])
        self.receive_limits[name] = _max_receive_count(attributes)
        return attributes

    def has_receive_limit(self, name: str) -> bool:
        """Return False only for a queue that is known to have no redrive policy."""
        return name not in self.receive_limits or self.receive_limits[name] is not None

    async def require_queue(self, source: Source) -> str:
        """Return the URL of a source's queue. Raises NotFound if it is known to be missing."""
        if not source.foreign:
            return await self.queue_url(source.queue, cached=False)
        with suppress(errors.AccessDenied):  # receiving does not need this permission
            if await self.queue_attributes(source.address) is None:
                raise errors.NotFound(
                    f"there is no queue {source.queue}, or no access to it: {SOURCE_FIX}"
                )
        return await self.queue_url(source.address)

    async def dead_queue_attributes(self, source: Source) -> dict[str, str] | None:
        """Like `queue_attributes`; a source that needs no dead-letter queue needs no access."""
        try:
            return await self.queue_attributes(source.dead_queue)
        except errors.AccessDenied:
            if source.needs_dead_queue:
                raise
            return None

    async def topic_arn(self, name: str) -> str:
        """Return the ARN that a topic of this account has; SNS cannot look up a name."""
        if self._account is None:
            try:
                self._account = (await self.call("sts:GetCallerIdentity"))["Account"]
            except errors.CredentialsRefused:
                raise
            except BrokerUnavailable as error:
                raise BrokerUnavailable(
                    f"{error.reason}; SNS topics need the account id: set the option account, or "
                    "queues=* for a server without SNS"
                ) from None
        partition, region = (await self._client("sns")).meta.partition, self.options.address.region
        return f"arn:{partition}:sns:{region}:{self._account}:{name}"

    async def queue_arn(self, name: str) -> str:
        """Return the ARN that a queue of this account has."""
        return (await self.topic_arn(name)).replace(":sns:", ":sqs:")

    async def subscriptions(self, topic: str) -> list[Fields] | None:
        """Return a topic's confirmed subscriptions; None if it does not exist."""
        arn = await self.topic_arn(topic)
        try:
            listed = await self.list_all(
                "sns:ListSubscriptionsByTopic", "Subscriptions", TopicArn=arn
            )
        except errors.NotFound:
            return None
        return [item for item in listed if item["SubscriptionArn"].startswith("arn:")]

    async def _request_batch(
        self, action: str, entries: Mapping[str, Fields], target: Fields
    ) -> dict[str, BrokerUnavailable | None]:
        member = "PublishBatchRequestEntries" if action.startswith("sns:") else "Entries"
        numbered = [{"Id": name, **entry} for name, entry in entries.items()]
        try:
            reply = await self._request(action, {member: numbered, **target})
        except BrokerUnavailable as error:
            return dict.fromkeys(entries, error)
        request = self._describe(action, target)
        unanswered = errors.ConnectionLost(f"{request}: the response has no result for an entry")
        return {
            **dict.fromkeys(entries, unanswered),
            **{entry["Id"]: None for entry in reply.get("Successful", ())},
            **{entry["Id"]: errors.of_entry(entry, request) for entry in reply.get("Failed", ())},
        }

    async def _request(self, action: str, parameters: Fields) -> Fields:
        service, _, operation = action.partition(":")
        method = getattr(await self._client(service), xform_name(operation))
        reply: Fields = await self._run(lambda: method(**parameters), action, parameters)
        return reply

    async def _client(self, service: str) -> Any:
        if (client := self._clients.get(service)) is None:
            client = await self._run(lambda: self._create(service), f"{service} client", {})
        return client

    async def _run(self, work: Callable[[], Any], action: str, parameters: Fields) -> Any:
        if self._closed:
            raise BrokerUnavailable(CLOSED)
        try:
            async with asyncio.timeout(self.options.timeout + parameters.get("WaitTimeSeconds", 0)):
                return await asyncio.wrap_future(self._threads.submit(work))
        except Exception as error:  # noqa: BLE001 - the SDK does not wrap all of its errors
            failure = errors.of_request(error, self._describe(action, parameters))
        if isinstance(failure, errors.CredentialsRefused):
            # A client looks for credentials only once, so it would miss a renewed file.
            self._session, self._clients = self.options.session, {}
        raise failure  # without its cause, which may quote a token

    def _create(self, service: str) -> Any:
        options, address = self.options, self.options.address
        config = Config(
            connect_timeout=options.timeout,
            read_timeout=options.timeout + max(options.wait_time, 1),
            retries={"mode": "standard", "total_max_attempts": 1},
            max_pool_connections=_MAX_CONNECTIONS,
            parameter_validation=False,
            tcp_keepalive=True,
        )
        with self._creating:
            clients = self._clients
            if service not in clients:
                session = self._session or boto3.Session(
                    address.access_key,
                    address.secret_key,
                    region_name=address.region,
                    profile_name=options.profile,
                )
                clients[service] = session.client(
                    service,
                    region_name=address.region,
                    endpoint_url=address.endpoint,
                    verify=options.cacertfile,
                    config=config,
                )
                self._session = session
            return clients[service]

    def _describe(self, action: str, parameters: Fields) -> str:
        target = next((parameters[name] for name in _TARGETS if name in parameters), "")
        name = target.rpartition("/")[2].rpartition(":")[2]
        return f"{self.options.address.place}: {action} {name}".rstrip()


def missing(kind: str, name: str) -> errors.NotFound:
    """Return the error for a queue or topic that does not exist."""
    other = f"a standard {kind} needs" if name.endswith(FIFO) else f"for a FIFO {kind}, remove"
    return errors.NotFound(
        f"there is no {kind} {name}, or no access to it ({other} the option fifo=false): {APPLY}"
    )


def _retry_delays() -> Iterator[float]:
    return (delay * random.uniform(0.5, 1) for delay in _RETRY_DELAYS)  # noqa: S311 - jitter


def _max_receive_count(attributes: dict[str, str]) -> int | None:
    policy = json.loads(attributes.get("RedrivePolicy") or "{}")
    return int(policy["maxReceiveCount"]) if policy else None
