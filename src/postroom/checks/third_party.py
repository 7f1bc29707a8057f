"""Checks of a third party's broker driver, which may lack any optional part.

Each built-in driver reports missing resources in its own way, and its page states its limits.
"""

from collections.abc import AsyncIterator, Sequence

from postroom.broker import (
    Broker,
    HasBacklog,
    HasDeadLetters,
    HasTopology,
    overrides,
    with_defaults,
)
from postroom.checks.finding import CONSUMER_PATH, Finding
from postroom.consumer import Consumer
from postroom.errors import SettingsError


def unchecked(name: str, broker: Broker, consumers: Sequence[Consumer]) -> Finding | None:
    """Return a note with the checks that the driver does not support."""
    if _is_built_in(broker):
        return None
    driver, settings = with_defaults(broker), "its server's settings"
    if overrides(driver, "check_subscription"):
        settings += " other than those of subscriptions"
    supported = {
        "whether its topics and queues exist": isinstance(broker, HasTopology),
        "its backlog": isinstance(broker, HasBacklog),
        "its dead letters": isinstance(broker, HasDeadLetters) or not broker.features.dead_letters,
        "whether it keeps messages longer than the inbox": overrides(driver, "kept_for"),
        settings: overrides(driver, "diagnose"),
    }
    problems = []
    if checks := [check for check, is_supported in supported.items() if not is_supported]:
        problems.append(f"the driver {broker.name} offers no check of {', '.join(checks)}")
    if not consumers and isinstance(broker, HasTopology):
        problems.append("no consumer was named, so no consumer's resources were checked")
    if not problems:
        return None
    return Finding(
        about=f"broker {name}",
        problem="; ".join(problems),
        fix="use the broker's own tools for these" if checks else "",
        severity="note",
    )


async def missing_resources(
    name: str, broker: Broker, consumers: Sequence[Consumer]
) -> AsyncIterator[Finding]:
    """Warn of the parts of the topology that do not exist; `subscribe` may create them."""
    if _is_built_in(broker) or not isinstance(broker, HasTopology):
        return
    groups = {consumer.group: consumer.topics for consumer in consumers if consumer.topics}
    try:
        parts = await broker.inspect_topology(groups)
    except ValueError as error:  # a name that the broker does not accept
        raise SettingsError(str(error)) from error
    for part in parts:
        if part.state == "missing":
            yield Finding(
                about=f"broker {name}",
                problem=f"the {part.kind} {part.name} does not exist",
                fix="have its owner create it" if part.foreign else "create it",
                command=() if part.foreign else ("topology", CONSUMER_PATH, "--apply"),
                consumer=consumers[0].name if len(consumers) == 1 else None,
                severity="warning",
            )


def _is_built_in(broker: Broker) -> bool:
    return type(broker).__module__.startswith("postroom.")
