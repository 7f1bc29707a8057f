"""Describe, create and delete topics through the admin client, and cache their metadata."""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from traceback import clear_frames
from typing import Any, Literal
from weakref import WeakSet

from confluent_kafka import KafkaError, KafkaException, TopicCollection, Uuid
from confluent_kafka.admin import AclOperation, AdminClient, ConfigResource, NewTopic, ResourceType

from postroom.broker import APPLY
from postroom.brokers.kafka.errors import ConnectionState, describe, error_of
from postroom.brokers.kafka.ownership import Owner
from postroom.errors import BrokerError, BrokerUnavailable, RefusedForNow

_SLICE = 0.05
_ANY_TOPIC = "__consumer_offsets"
"""The topic that `ping` asks about. Any reply will do, even if it is missing or forbidden."""
_MAX_MESSAGE_BYTES = "max.message.bytes"
_REPLICAS = 3
_CACHE_TTL = 60.0
"""Seconds for which topic metadata is cached."""
_UNRESPONSIVE_AFTER = 3.0
"""Seconds without a reply after which the admin client is replaced.

If no broker was ready for a moment, as after a restart, librdkafka may forget all brokers and never
retry its bootstrap servers (librdkafka issue 5301). It also keeps waiting for a dead node that it
chose for admin requests, although the others are up.
"""
_NO_ID = str(Uuid(0, 0))
_MISSING = frozenset({KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.TOPIC_EXCEPTION})
_GONE = _MISSING | {KafkaError.GROUP_ID_NOT_FOUND}
_FORBIDDEN = frozenset({KafkaError.TOPIC_AUTHORIZATION_FAILED})


@dataclass(frozen=True, slots=True, kw_only=True)
class Topic:
    """The metadata of an accessible topic."""

    name: str
    id: str
    """Changes when the topic is recreated; empty if the broker has no topic ids."""
    partitions: int
    limit: int | None
    """The maximum batch size in bytes, or None if it was not or could not be read."""
    until: float
    is_readable: bool = True

    @property
    def keys(self) -> list[tuple[str, int]]:
        """Its name with each partition number."""
        return [(self.name, number) for number in range(self.partitions)]


class _Client:
    """An admin client and the state of its connections."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        self.state = ConnectionState()
        self.failing_since: float | None = None
        """The time of its first failure since the last reply."""
        self._fetches_tokens = "oauth_cb" in config
        self._polling: asyncio.Task[None] | None = None
        settings: dict[str, Any] = {**config, "error_cb": self.state.record_error}
        try:
            self.owner = Owner(AdminClient(settings))
        except KafkaException as error:
            clear_frames(error.__traceback__)  # they refer to the client
            raise BrokerUnavailable(describe(error_of(error))) from error

    @property
    def admin(self) -> AdminClient:
        return self.owner.client

    async def poll(self, until: float) -> None:
        """Run the client's callbacks; in a thread if one of them may wait for a token."""
        if not self._fetches_tokens:
            self.admin.poll(0)
            return
        if self._polling is None or self._polling.done():
            self._polling = asyncio.create_task(asyncio.to_thread(self._poll_for_token))
        done, _ = await asyncio.wait(
            (self._polling,), timeout=max(until - time.monotonic(), _SLICE)
        )
        if not done:
            raise BrokerUnavailable("oauth_cb returned no token in time")

    def _poll_for_token(self) -> None:
        with suppress(Exception):  # a failed oauth_cb is logged, and the login fails without it
            self.admin.poll(0)

    @property
    def unresponsive(self) -> bool:
        return (
            self.failing_since is not None
            and time.monotonic() - self.failing_since > _UNRESPONSIVE_AFTER
        )

    def reset(self) -> None:
        self.failing_since = None
        self.state.reset()

    def failed(self) -> None:
        self.failing_since = self.failing_since or time.monotonic()


class TopicAdmin:
    """Queries the cluster for topic metadata, and caches it."""

    def __init__(self, config: Mapping[str, Any], place: str) -> None:
        """Connect on first use."""
        self._place = place
        self._config = config
        self._client: _Client | None = None
        self._starting: asyncio.Task[str] | None = None
        self._retired: WeakSet[Owner[AdminClient]] = WeakSet()
        """Replaced clients that a request or an exception still refers to."""
        self._cache: dict[str, Topic] = {}

    async def close(self) -> None:
        """Disconnect."""
        self._cache.clear()
        if self._starting is not None:
            await self._starting
        owners = list(self._retired)
        if self._client is not None:
            owners.append(self._client.owner)
        self._client = None
        await asyncio.gather(*(asyncio.to_thread(owner.destroy) for owner in owners))

    async def ping(self, timeout: float) -> None:
        """Return once a broker responds. Raises BrokerUnavailable."""
        # Avoid `describe_cluster`: librdkafka crashes the process on it if no broker is ready.
        await self._fetch([_ANY_TOPIC], timeout, to_read=True)

    async def describe_topics(
        self, names: Iterable[str], timeout: float, *, to_read: bool = False
    ) -> dict[str, Topic | BrokerError]:
        """Return the metadata of these topics, from the cache or the cluster.

        A topic that is missing or lacks write permission maps to RefusedForNow. `to_read` checks
        read permission instead, and bypasses the cache. Raises BrokerUnavailable.
        """
        now = time.monotonic()
        found: dict[str, Topic | BrokerError] = {}
        wanted = []
        for name in names:
            cached = None if to_read else self._cache.get(name)
            if cached is not None and now < cached.until:
                found[name] = cached
            else:
                wanted.append(name)
        if wanted:
            found |= await self._fetch(wanted, timeout, to_read=to_read)
        return found

    async def setting(self, setting: str, names: Iterable[str], timeout: float) -> dict[str, str]:
        """Return one setting of those topics whose configuration can be read."""
        until = time.monotonic() + timeout
        return await self._settings(await self._get_client(timeout), names, setting, until)

    async def configuration(self, name: str, timeout: float) -> dict[str, str] | None:
        """Return the topic's settings, or None without permission. Raises BrokerUnavailable."""
        client, resource = await self._get_client(timeout), ConfigResource(ResourceType.TOPIC, name)
        futures: dict[ConfigResource, Future[Any]] = await self._submit(
            lambda: client.admin.describe_configs([resource], request_timeout=timeout)
        )
        if (error := await self._await_result(client, futures[resource], timeout)) is None:
            entries = futures[resource].result()
            return {setting: entry.value for setting, entry in entries.items() if entry.value}
        if error.code() in _FORBIDDEN:
            return None
        raise BrokerUnavailable(describe(error))

    async def max_message_bytes(self, names: Sequence[str], timeout: float) -> int:
        """Return the highest `max.message.bytes` of these topics; 0 if unknown."""
        if not names:
            return 0
        limits = await self.setting(_MAX_MESSAGE_BYTES, names, timeout)
        return max(map(int, limits.values()), default=0)

    def invalidate(self, name: str) -> None:
        """Remove a topic from the cache."""
        self._cache.pop(name, None)

    def invalidate_all(self) -> None:
        """Empty the cache."""
        self._cache.clear()

    async def create(
        self, names: Mapping[str, Mapping[str, str]], *, partitions: int, replication: int
    ) -> dict[str, KafkaError | None]:
        """Create these topics with their settings; return the error, or None, for each."""
        if not names:
            return {}
        client = await self._get_client(10)
        wanted = [
            NewTopic(
                name, num_partitions=partitions, replication_factor=replication, config=dict(how)
            )
            for name, how in names.items()
        ]
        made = {}
        futures: dict[str, Future[Any]] = await self._submit(
            lambda: client.admin.create_topics(wanted, operation_timeout=10, request_timeout=10)
        )
        for name, future in futures.items():
            made[name] = await self._await_result(client, future, 12)
        return made

    async def replication(self, timeout: float) -> int:
        """Return the replication factor for new topics; -1 for the broker's default."""
        try:
            return await asyncio.to_thread(_replication, self._config, timeout)
        except KafkaException as error:
            clear_frames(error.__traceback__)  # they refer to the client
            raise BrokerUnavailable(describe(error_of(error))) from error

    async def delete(self, kind: Literal["group", "topic"], name: str) -> KafkaError | None:
        """Delete a consumer group or a topic; return the error, or None if it is gone."""
        client = await self._get_client(10)
        method = (
            AdminClient.delete_topics if kind == "topic" else AdminClient.delete_consumer_groups
        )
        futures: dict[str, Future[Any]] = await self._submit(
            lambda: method(client.admin, [name], request_timeout=10)
        )
        error = await self._await_result(client, futures[name], 12)
        return None if error is None or error.code() in _GONE else error

    async def _fetch(
        self, names: Sequence[str], timeout: float, *, to_read: bool
    ) -> dict[str, Topic | BrokerError]:
        until = time.monotonic() + timeout
        client = await self._get_client(timeout)
        described: dict[str, Future[Any]] = await self._submit(
            lambda: client.admin.describe_topics(
                TopicCollection(list(names)),
                include_authorized_operations=True,
                request_timeout=timeout,
            )
        )
        found: dict[str, Topic | BrokerError] = {}
        existing = {}
        for name, future in described.items():
            error = await self._await_result(client, future, until - time.monotonic())
            if error is None:
                existing[name] = future.result()
            elif error.code() in _MISSING | _FORBIDDEN:
                found[name] = RefusedForNow(_missing(name, error))
            else:
                raise client.state.unavailable(self._place, f"does not answer ({describe(error)})")
        limits = {}
        if existing and not to_read:
            limits = await self._settings(client, existing, _MAX_MESSAGE_BYTES, until)
        needed = AclOperation.READ if to_read else AclOperation.WRITE
        for name, description in existing.items():
            operations = description.authorized_operations
            if operations and needed not in operations:
                verb = "read from" if to_read else "write to"
                found[name] = RefusedForNow(f"no permission to {verb} the topic {name}")
                continue
            found[name] = Topic(
                name=name,
                id=str(description.topic_id).replace(_NO_ID, ""),
                partitions=len(description.partitions),
                limit=int(limits[name]) if name in limits else None,
                until=time.monotonic() + _CACHE_TTL,
                is_readable=not operations or AclOperation.READ in operations,
            )
        if not to_read:
            self._cache |= {name: one for name, one in found.items() if isinstance(one, Topic)}
        return found

    async def _settings(
        self, client: _Client, names: Iterable[str], setting: str, until: float
    ) -> dict[str, str]:
        """Return one setting by topic name, omitting topics for which it cannot be read."""
        resources = [ConfigResource(ResourceType.TOPIC, name) for name in names]
        futures: dict[ConfigResource, Future[Any]] = await self._submit(
            lambda: client.admin.describe_configs(
                resources, request_timeout=max(until - time.monotonic(), _SLICE)
            )
        )
        found = {}
        for resource, future in futures.items():
            if await self._await_result(client, future, until - time.monotonic()) is None:
                entry = future.result().get(setting)
                if entry is not None and entry.value:
                    found[str(resource.name)] = str(entry.value)
        return found

    async def _get_client(self, timeout: float) -> _Client:
        """Return the admin client, replacing it first if it has been unresponsive for too long."""
        if self._client is not None and self._client.unresponsive:
            self._retired.add(self._client.owner)
            self._client = None
        if self._client is None and "oauth_cb" not in self._config:
            self._client = _Client(self._config)
        if self._client is not None:
            return self._client
        if self._starting is None or self._starting.done():
            self._starting = asyncio.create_task(self._start())
        return await self._started(self._starting, timeout)

    async def _started(self, starting: asyncio.Task[str], timeout: float) -> _Client:
        await asyncio.wait((starting,), timeout=timeout)
        if self._client is None:
            reason = starting.result() if starting.done() else ""
            raise BrokerUnavailable(reason or f"{self._place}: oauth_cb returned no token in time")
        return self._client

    async def _start(self) -> str:
        """Create the client in a thread, as it waits for its first token; return any error."""
        try:
            self._client = await asyncio.to_thread(_Client, self._config)
        except BrokerUnavailable as error:
            return error.reason
        return ""

    async def _submit[T](self, call: Callable[[], T]) -> T:
        try:
            return call()
        except (KafkaException, ValueError, RuntimeError) as error:
            clear_frames(error.__traceback__)  # they refer to the client
            raise BrokerUnavailable(describe(error_of(error))) from error

    async def _await_result(
        self, client: _Client, future: Future[Any], timeout: float
    ) -> KafkaError | None:
        """Wait for an admin request; return its error, or None if it succeeded.

        Raises BrokerUnavailable on timeout, or as soon as no broker is known to be reachable.
        """
        state = client.state
        until = time.monotonic() + timeout
        await client.poll(until)  # drain errors from before this request
        errors_before = state.error_count
        waiting = asyncio.wrap_future(future)
        try:
            while not waiting.done():
                left = until - time.monotonic()
                # After a blocked event loop, the reply can be there before `waiting` has it.
                if left <= 0 and not future.done():
                    raise state.unavailable(self._place, "did not answer in time")
                await asyncio.wait((waiting,), timeout=min(_SLICE, left))
                await client.poll(until)
                fresh = state.error_count > errors_before
                if not waiting.done() and (state.fatal or (state.down and fresh)):
                    raise state.unavailable(self._place)
        finally:
            if not waiting.done():
                client.failed()  # also if the caller's timeout is the shorter one
                waiting.cancel()
            elif not waiting.cancelled():
                waiting.exception()  # else asyncio logs it if this task is being cancelled
        failure = waiting.exception()
        error = None if failure is None else error_of(failure)
        if error is None or error.code() > 0:  # negative codes are client-side, not replies
            client.reset()
        else:
            client.failed()
        return error


def _replication(config: Mapping[str, Any], timeout: float) -> int:
    """Kafka's default is one replica, even in a cluster."""
    admin = AdminClient(dict(config))  # of its own, because `close` cannot interrupt this call
    brokers = list(admin.list_topics(timeout=timeout).brokers)
    if len(brokers) <= 1:
        return -1
    resource = ConfigResource(ResourceType.BROKER, str(brokers[0]))
    with suppress(KafkaException, KeyError):  # this needs a permission on the cluster
        settings = admin.describe_configs([resource], request_timeout=timeout)[resource].result()
        if int(settings["default.replication.factor"].value) > 1:
            return -1
    return min(len(brokers), _REPLICAS)


def is_missing(answer: Topic | BrokerError) -> bool:
    """Return whether `describe_topics` found that the topic does not exist."""
    return isinstance(answer, BrokerError) and APPLY in answer.reason


def _missing(name: str, error: KafkaError) -> str:
    if error.code() in _FORBIDDEN:
        return f"no permission to use the topic {name}: {describe(error)}"
    return f"there is no topic {name}; {APPLY} for your consumers, but not another team's topic"
