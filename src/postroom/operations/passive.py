"""What each broker driver can tell without changing anything."""

from postroom.broker import Broker, Keeper, PassivePing
from postroom.operations.notices import Notice, broker_title, counted

_BROWSABLE = frozenset({"sqlite", "memory", "nats", "redis", "servicebus"})
"""Drivers that read a dead letter without taking it; RabbitMQ would republish the whole queue."""
_READ_ONLY_PING = frozenset({"memory", "kafka", "redis", "servicebus"})
"""Drivers whose `ping` stores nothing. Redis discards its probe before the server runs it."""


def can_browse(broker: Broker | Keeper) -> bool:
    """Return whether `dead_letters` is known to change nothing."""
    return getattr(broker, "name", None) in _BROWSABLE


def has_read_only_ping(broker: Broker) -> bool:
    """Return whether the driver's own `ping` is known to change nothing."""
    return broker.name in _READ_ONLY_PING


def can_ping(broker: Broker) -> bool:
    """Return whether `ping_passively` tests this broker."""
    return isinstance(broker, PassivePing) or has_read_only_ping(broker)


async def ping_passively(broker: Broker) -> None:
    """Ping the broker, unless that may write. Raises BrokerUnavailable."""
    if isinstance(broker, PassivePing):
        await broker.ping_passively()
    elif has_read_only_ping(broker):
        await broker.ping()


def broker_not_read(name: str, group: str, count: int) -> Notice:
    """Return the warning that a passive query left out the dead letters of a group."""
    message = (
        f"{broker_title(name)}: {counted(count, 'dead letter')} of {group} left out, because "
        f"reading may take and requeue them; list them with `postroom dead list --from {group}`"
    )
    return Notice(code="broker_not_read", message=message)
