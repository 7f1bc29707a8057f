"""What each broker driver can tell without changing anything.

Kafka's dead letters are never listed. On RabbitMQ and NATS, a passive test of the connection shows
only that the exchange or stream exists. Reading a RabbitMQ dead letter takes it from the queue and
puts it back, so the console shows only a count until an operator asks for the messages.
"""

from postroom.broker import Broker, with_defaults
from postroom.drivers import file_of
from postroom.operations.notices import Notice, broker_title, counted


def can_browse(broker: Broker) -> bool:
    """Return whether `dead_letters` is known to change nothing."""
    return broker.features.browses_dead_letters


def can_ping(broker: Broker) -> bool:
    """Return whether a passive `ping` tests this broker."""
    return with_defaults(broker).has_passive_ping or broker.features.read_only_ping


async def ping(broker: Broker, *, probe: bool, passive: bool) -> None:
    """Ping the broker as far as allowed; a broker in a file tests itself by writing."""
    if passive and (driver := with_defaults(broker)).has_passive_ping:
        await driver.ping_passively()
    elif broker.features.read_only_ping or probe or not (passive or file_of(broker)):
        await broker.ping()


def broker_not_read(name: str, group: str, count: int) -> Notice:
    """Return the warning that a passive query left out the dead letters of a group."""
    message = (
        f"{broker_title(name)}: {counted(count, 'dead letter')} of {group} left out, because "
        f"reading may take and requeue them; list them with `postroom dead list --from {group}`"
    )
    return Notice(code="broker_not_read", message=message)
