"""The Service Bus stand-in as a shop's broker, inspected through its control port."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta

from azure.core.exceptions import AzureError, ResourceExistsError, ResourceNotFoundError
from azure.servicebus.management import ServiceBusAdministrationClient

from postroom.brokers.servicebus import ServiceBusBroker
from postroom.lab.async_helpers import connected, run_shielded
from postroom.lab.brokers.base import BrokerBackend, DeadLetter, FaultCounters, Proxyable
from postroom.lab.brokers.urls import host_and_port, split_options
from postroom.lab.errors import Unavailable
from postroom.lab.servers.servicebus import (
    Arrival,
    Control,
    HeldMessage,
    any_server,
)
from postroom.lab.servers.servicebus.administration import administration

_SIZE_LIMIT = 400_000
"""The stand-in's size limit in bytes: above most scenarios' messages, below the outbox's limit."""
_TIMEOUT = timedelta(seconds=5)
_REJECTED_AT = re.compile(r", at (\S+)\)$")


class ServiceBusShop(Proxyable):
    """The `ShopBroker` for Service Bus: one topic, whose subscriptions use sessions."""

    reports_unacked = True
    lease = 4.0
    """The first publish has to open a sender, which takes the SDK half a second."""
    lock_duration = 4.0

    def __init__(self, shop_url: str) -> None:
        """Use the stand-in and name in this URL."""
        self._url, options = split_options(shop_url)
        self._shop_url = shop_url
        self._management_port = int(options["management"])
        self.topic = f"{options['name']}.order-placed"
        self.host, self.port = host_and_port(self._url, port=0)
        self.control = Control(self._management_port)
        self.detects_duplicates = False
        """Off by default, so that duplicates reach the inbox."""
        self._groups: tuple[str, ...] = ()
        self._arrived: list[str] = []

    def client(self, *, max_message_bytes: int = 262_144) -> ServiceBusBroker:
        """Return the driver."""
        return ServiceBusBroker(
            f"{self._url}?emulator=true",
            management=self._management_port,
            lock_duration=timedelta(seconds=self.lock_duration),
            connect_timeout=_TIMEOUT,
            max_message_bytes=max_message_bytes,
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Apply the topology with the driver, except for the topic: it would detect duplicates."""
        await run_shielded(self._create_topic)
        async with connected(self.client()) as broker:
            await broker.apply_topology({group: [self.topic] for group in groups})
        self._groups = tuple(groups)

    def arrivals(self) -> Sequence[str]:
        """Return the ids of the messages that the topic accepted."""
        with _requesting():
            self._arrived += map(_id, self.control.arrivals(self.topic, len(self._arrived)))
        return list(self._arrived)

    def left(self) -> tuple[int, str]:
        """Count the messages of all subscriptions, including locked ones."""
        held = [one for group in self._groups for one in self._held(group)]
        return len(held), str(sum(one.delivery_count for one in held))

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ids in each subscription."""
        return {group: set(map(_id, self._held(group))) for group in self._groups}

    def dead_letters(self) -> Sequence[DeadLetter]:
        """Return the messages of the dead-letter queues."""
        return [
            _dead_letter(group, one)
            for group in self._groups
            for one in self._held(f"{group}/$deadletterqueue")
        ]

    def block_publishes(self) -> None:
        """Disable sending to the topic."""
        self._set_status("SendDisabled")

    def unblock_publishes(self) -> None:
        """Enable the topic."""
        self._set_status("Active")

    def counters(self, group: str | None = None) -> FaultCounters:
        """Return the stand-in's counters."""
        counters = self.control.counters(self._path(group))
        return FaultCounters(
            throttled=counters.throttled,
            expired_locks=counters.expired_locks,
            acquired_locks=counters.accepted_sessions,
            dropped_duplicates=counters.dropped_duplicates,
        )

    def expire_locks(self, group: str | None) -> int:
        """Expire the session locks."""
        return self.control.expire_locks(self._path(group))

    def cut_connections(self) -> int:
        """Drop the connections that use the topic."""
        return self.control.cut_connections(self.topic)

    def throttle(self, per_second: int | None) -> None:
        """Limit the messages that are sent and delivered per second."""
        self.control.throttle(self.topic, per_second)

    def remove(self) -> None:
        """Delete the topic with its subscriptions."""
        with self._administration() as client, suppress(ResourceNotFoundError):
            client.delete_topic(self.topic)
        self._groups = ()

    def close(self) -> None:
        """Do nothing: every request has its own connection."""

    def _path(self, group: str | None) -> str:
        return self.topic if group is None else f"{self.topic}/subscriptions/{group}"

    def _create_topic(self) -> None:
        with self._administration() as client, suppress(ResourceExistsError):
            self.control.record(self.topic)
            client.create_topic(self.topic, requires_duplicate_detection=self.detects_duplicates)

    def _set_status(self, status: str) -> None:
        with self._administration() as client:
            client.update_topic(client.get_topic(self.topic), status=status)

    def _held(self, path: str) -> Sequence[HeldMessage]:
        with _requesting():
            return self.control.messages(self._path(path))

    @contextmanager
    def _administration(self) -> Iterator[ServiceBusAdministrationClient]:
        with _requesting(), administration(self._management_port) as client:
            yield client


@contextmanager
def _requesting() -> Iterator[None]:
    try:
        yield
    except (AzureError, OSError) as error:
        raise Unavailable(f"the Service Bus stand-in: {error}") from error


def _id(message: Arrival) -> str:
    return str(message.properties.get("postroom-id", message.message_id))


def _dead_letter(group: str, message: HeldMessage) -> DeadLetter:
    description = message.dead_letter_description or ""
    at = _REJECTED_AT.search(description)
    return DeadLetter(
        group=group,
        message_id=_id(message),
        key=message.session_id,
        reason=f"{message.dead_letter_reason}: {description}",
        died_at=datetime.fromisoformat(at[1]).timestamp() if at else 0,
    )


BACKEND = BrokerBackend(
    server=lambda home: any_server(home, size_limit=_SIZE_LIMIT),
    shop=ServiceBusShop,
    stand_in="stand-in",
)
