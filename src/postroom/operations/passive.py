"""What each broker driver can tell without changing anything."""

from postroom.broker import Broker, Keeper
from postroom.operations.notices import Notice, broker_title, counted

_BROWSABLE = frozenset({"sqlite", "memory", "nats", "redis", "servicebus"})
"""Drivers that read a dead letter without taking it; RabbitMQ would republish the whole queue."""


def can_browse(broker: Broker | Keeper) -> bool:
    """Return whether `dead_letters` is known to change nothing."""
    return getattr(broker, "name", None) in _BROWSABLE


def broker_not_read(name: str, group: str, count: int) -> Notice:
    """Return the warning that a passive query left out the dead letters of a group."""
    message = (
        f"{broker_title(name)}: {counted(count, 'dead letter')} of {group} left out, because "
        f"reading may take and requeue them; list them with `postroom dead list --from {group}`"
    )
    return Notice(code="broker_not_read", message=message)
