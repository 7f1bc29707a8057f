"""Read and change entities through the management API, which needs the right Manage."""

import asyncio
import importlib
import math
import re
from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from azure.core.exceptions import ResourceNotFoundError

from postroom._internal.credentials import REFUSED
from postroom.brokers.client import CLOSED
from postroom.brokers.servicebus.client import Namespace
from postroom.brokers.servicebus.errors import text_of
from postroom.brokers.servicebus.names import Source
from postroom.errors import BrokerUnavailable, ListingUnavailable, TopologyMissing

if TYPE_CHECKING:
    from azure.servicebus.aio.management import ServiceBusAdministrationClient

type Request[T] = Callable[[ServiceBusAdministrationClient], Awaitable[T]]

BASIC = "Basic"
_PAUSES = (0.2, 0.5, 1.0, 2.0)
"""Seconds before each repetition of a request that was throttled or met a conflict."""
_TRANSIENT = {HTTPStatus.CONFLICT, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}
_DENIED_FOR = 600.0
"""Seconds for which a denied read is not sent again."""
_BAD_TOKEN = re.compile(r"(?i)signature|expired|malformed|InvalidIssuer")
_DETAIL = re.compile(r"<Detail>(.*?)(?:</Detail>|$)")
_NEEDS_MANAGE = "needs the right Manage, or the role Azure Service Bus Data Owner"


@dataclass(frozen=True, slots=True)
class Entity:
    """An existing queue or topic."""

    is_queue: bool
    settings: Any
    """The SDK's `QueueProperties` or `TopicProperties`."""


class Management:
    """Methods raise BrokerUnavailable, or ListingUnavailable if this client has no access."""

    def __init__(self, namespace: Namespace) -> None:
        """Does no I/O."""
        self.place = namespace.place
        self._namespace = namespace
        self._module: Any = None
        self._client: ServiceBusAdministrationClient | None = None
        self._closed = False
        self._denied: dict[str, tuple[float, str]] = {}
        self._tier: str | None = None

    async def close(self) -> None:
        """Disconnect, and refuse further requests."""
        self._closed = True
        client, self._client = self._client, None
        if client is not None:
            await client.close()

    def forget_denials(self) -> None:
        """Send the next reads even if they were denied before."""
        self._denied.clear()

    async def tier(self) -> str | None:
        """Return Basic, Standard or Premium; None if the namespace does not say."""
        if self._tier in {None, BASIC}:  # only Basic can be upgraded to something that differs
            with suppress(ListingUnavailable):
                found = await self.get("the tier", lambda sdk: sdk.get_namespace_properties())
                tier: Any = found and found.messaging_sku
                self._tier = getattr(tier, "value", tier)
        return self._tier

    async def entity(self, name: str, *, is_queue: bool) -> Entity | None:
        """Return the queue or topic of this name; `is_queue` is what it is expected to be."""

        async def read(sdk: ServiceBusAdministrationClient) -> Entity:
            first, second = (sdk.get_queue, sdk.get_topic)[:: 1 if is_queue else -1]
            try:
                return Entity(is_queue, await first(name))
            except AttributeError:  # how the SDK fails on an entity of the other kind
                return Entity(not is_queue, await second(name))

        return await self.get(f"{'queue' if is_queue else 'topic'} {name}", read)

    async def subscription(self, source: Source) -> Any:
        """Return the SDK's `SubscriptionProperties`; None if there is no such subscription."""
        return await self.get(
            source, lambda sdk: sdk.get_subscription(source.topic, source.subscription)
        )

    async def subscriptions(self, topic: str) -> list[Any]:
        """Return the SDK's `SubscriptionProperties` of a topic."""
        what = f"the subscriptions of topic {topic}"
        return await self.list_of(what, lambda sdk: sdk.list_subscriptions(topic))

    async def subscription_count(self, topic: str) -> int | None:
        """Return the number of a topic's subscriptions; None if it is missing or does not say."""
        counts = await self.get(
            f"the counts of topic {topic}", lambda sdk: sdk.get_topic_runtime_properties(topic)
        )
        return None if counts is None else counts.subscription_count

    async def active_messages(self, source: Source) -> int:
        """Return the number of unsettled messages, without dead letters."""

        async def read(sdk: ServiceBusAdministrationClient) -> int | None:
            if source.is_queue:
                return (await sdk.get_queue_runtime_properties(source.topic)).active_message_count
            counts = await sdk.get_subscription_runtime_properties(
                source.topic, source.subscription
            )
            return counts.active_message_count

        return await self.get(source, read) or 0

    async def rules(self, source: Source) -> list[Any]:
        """Return the SDK's `RuleProperties` of a subscription."""
        what = f"the rules of {source}"
        return await self.list_of(
            what, lambda sdk: sdk.list_rules(source.topic, source.subscription)
        )

    async def add_rule(self, source: Source, name: str, expression: str) -> None:
        """Add an SQL rule unless the subscription has one of this name."""
        topic, subscription = source.topic, source.subscription
        await self.create(
            f"rule {name} of {source}",
            lambda sdk: sdk.create_rule(
                topic, subscription, name, filter=self._module.SqlRuleFilter(expression)
            ),
            lambda: self.get(source, lambda sdk: sdk.get_rule(topic, subscription, name)),
        )

    async def get[T](self, what: object, request: Request[T]) -> T | None:
        """Read something; None if it does not exist."""
        action, now = f"reading {what}", asyncio.get_running_loop().time
        until, reason = self._denied.get(action, (-math.inf, ""))
        if now() < until:
            raise ListingUnavailable(reason)
        try:
            return await self._send(action, request)
        except TopologyMissing:
            return None
        except ListingUnavailable as error:
            self._denied[action] = now() + _DENIED_FOR, error.reason
            raise

    async def list_of[T](
        self, what: str, pages: Callable[[ServiceBusAdministrationClient], AsyncIterable[T]]
    ) -> list[T]:
        """Read all pages of a listing; empty if its parent does not exist."""

        async def read(sdk: ServiceBusAdministrationClient) -> list[T]:
            return [one async for one in pages(sdk)]

        return await self.get(what, read) or []

    async def create(
        self, what: object, request: Request[object], find: Callable[[], Awaitable[object]]
    ) -> None:
        """Create something. After a conflict, `find` tells whether another process has done so."""
        await self._send(f"creating {what}", request, find)

    async def update(self, what: object, entity: Entity) -> None:
        """Write the changed settings of a queue or topic."""
        await self._send(
            f"updating {what}",
            lambda sdk: (
                sdk.update_queue(entity.settings)
                if entity.is_queue
                else sdk.update_topic(entity.settings)
            ),
        )

    async def delete(self, what: object, request: Request[None]) -> None:
        """Delete something, unless it is already gone."""
        with suppress(TopologyMissing):
            await self._send(f"deleting {what}", request)

    async def _send[T](
        self, action: str, request: Request[T], find: Callable[[], Awaitable[object]] | None = None
    ) -> T | None:
        sdk = await self._connect()
        pauses = iter(_PAUSES)
        try:
            async with asyncio.timeout(self._namespace.timeout):
                while True:
                    try:
                        return await request(sdk)
                    except Exception as error:
                        status = getattr(error, "status_code", None)
                        if status == HTTPStatus.CONFLICT and find and await find() is not None:
                            return None
                        if status not in _TRANSIENT or (pause := next(pauses, None)) is None:
                            raise
                    await asyncio.sleep(pause)
        except BrokerUnavailable:
            raise
        except Exception as error:
            raise self._explain(action, error) from error

    def _explain(self, action: str, error: Exception) -> BrokerUnavailable:
        status, text = getattr(error, "status_code", None), text_of(error)
        if detail := _DETAIL.search(text):
            text = detail[1].rstrip(".")
        failed = f"{self.place}: {action} failed: {text}"
        if status == HTTPStatus.NOT_FOUND or isinstance(error, ResourceNotFoundError):
            return TopologyMissing(failed)
        if status == HTTPStatus.UNAUTHORIZED:
            # The policy of one entity is unknown to the rest of the namespace.
            if _BAD_TOKEN.search(text) and not self._namespace.options.address.entity:
                return BrokerUnavailable(
                    f"{self.place} {REFUSED}: {text}; check the policy's name and "
                    "key, or the identity's tenant"
                )
            return ListingUnavailable(f"{self.place}: {action} {_NEEDS_MANAGE} ({text})")
        if status in _TRANSIENT:
            return BrokerUnavailable(f"{failed}; try again later")
        if status is not None:
            return BrokerUnavailable(failed)
        port = self._namespace.options.management_port
        way = "HTTPS (port 443)" if port is None else f"HTTP (the option management={port})"
        return BrokerUnavailable(f"{failed}; check that its management API is reachable by {way}")

    async def _connect(self) -> ServiceBusAdministrationClient:
        options = self._namespace.options
        if options.address.emulator and options.management_port is None:
            raise ListingUnavailable(
                f"{self.place} is an emulator: to list or create entities, add the option "
                "management=PORT with its HTTP port"
            )
        if self._module is None:
            try:
                name = f"{__package__}.management_client"
                self._module = await asyncio.to_thread(importlib.import_module, name)
            except ImportError as error:
                raise ListingUnavailable(
                    f"listing or creating entities needs a missing package ({error}): "
                    "pip install 'postroom[servicebus]'"
                ) from error
        if self._closed:
            raise BrokerUnavailable(CLOSED)
        if self._client is None:
            self._client = self._module.create(self._namespace)
        return self._client
