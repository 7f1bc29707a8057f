"""Collect a broker's reachability, queues and problems for `status`."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from rich.console import RenderableType

from postroom._redact import redacted
from postroom.app import Postroom
from postroom.broker import Broker, Introduced, Keeper, QueueStatus
from postroom.cli.output import age, counted, made_table
from postroom.consumer import Consumer
from postroom.doctor import Finding, missing_queues
from postroom.errors import BrokerError, TopologyMissing
from postroom.route import DEFAULT_BROKER


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerSeen:
    """A snapshot of one broker."""

    name: str
    """The broker's name in the settings."""
    address: str
    queues: Sequence[QueueStatus] | None = None
    """None if the broker cannot list its queues or is unreachable."""
    error: str | None = None
    """Why it cannot be used."""
    answers: bool = True
    """Whether the broker is reachable, even if its topology is missing."""
    unseen: str = ""
    """A note on what cannot be shown for this broker, and how to see it."""
    missing: Sequence[Finding] = ()
    """Findings for the named consumers that have no queue in this broker."""

    @property
    def title(self) -> str:
        """The broker's name in messages to the user."""
        return title_of(self.name)

    @property
    def dead_letters(self) -> Mapping[str, int]:
        """Dead letters by consumer group, where there are any."""
        found: dict[str, int] = {}
        for queue in self.queues or ():
            if queue.dead:
                found[queue.group] = found.get(queue.group, 0) + queue.dead
        return found

    def problems(self, now: datetime, max_age: timedelta) -> list[str]:
        """Return the problems that need attention, as sentences."""
        if self.error:
            return [f"{self.title}: {self.error}"]
        found = [
            f"group {group}: {counted(dead, 'dead letter')} (postroom dead list --from {group})"
            for group, dead in sorted(self.dead_letters.items())
        ]
        found += [told(one) for one in self.missing]
        for queue in self.queues or ():
            if not queue.group:
                number = counted(queue.ready, "message")
                found.append(f"topic {queue.topic}: {number}, nobody subscribes")
            elif queue.ready and queue.consumers == 0 and queue.oldest_at is None:
                # The broker reports no age, so the messages may be old.
                number = counted(queue.ready, "message")
                found.append(f"group {queue.group}: {number} and no consumer is alive")
            elif queue.oldest_at and now - queue.oldest_at > max_age:
                nobody = " and no consumer is alive" if queue.consumers == 0 else ""
                found.append(
                    f"group {queue.group}: the oldest message of {queue.topic} waits for "
                    f"{age(queue.oldest_at, now)}{nobody}"
                )
        return found

    def document(self) -> dict[str, Any]:
        """Return the snapshot as a JSON document."""
        return {
            "address": self.address,
            "reachable": self.answers,
            "error": self.error,
            "queues": None if self.queues is None else [_queue(queue) for queue in self.queues],
            "dead_letters": sum(self.dead_letters.values()),
        }


def title_of(broker: str) -> str:
    """Return `broker` for the default broker, and `broker NAME` for any other."""
    return "broker" if broker == DEFAULT_BROKER else f"broker {broker}"


def told(finding: Finding) -> str:
    """Format a `doctor` finding as a sentence for `status`."""
    return f"{finding.about}: {finding.problem} ({finding.cure})"


async def brokers_seen(
    postroom: Postroom, consumers: Sequence[Consumer] = ()
) -> Sequence[BrokerSeen]:
    """Inspect all brokers concurrently, and check these consumers' queues; any may be down."""
    addresses = postroom.settings.by_broker
    looks = (
        _look(
            name,
            addresses.get(name, ""),
            broker,
            [one.name for one in consumers if one.broker == name],
        )
        for name, broker in postroom.brokers.items()
    )
    return await asyncio.gather(*looks)


async def _look(name: str, address: str, broker: Broker, groups: Sequence[str]) -> BrokerSeen:
    queues, error, answers = None, None, True
    try:
        await broker.ping()
        if isinstance(broker, Keeper):
            queues = await broker.queues()
    except BrokerError as lost:
        error, answers = lost.reason, isinstance(lost, TopologyMissing)
    return BrokerSeen(
        name=name,
        address=redacted(address),
        queues=queues,
        error=error,
        answers=answers,
        unseen="" if error or queues else _unseen(name, broker),
        missing=() if queues is None else tuple(missing_queues(broker, queues, groups)),
    )


def _unseen(name: str, broker: Broker) -> str:
    """Return why no queues are shown for a broker that may still hold messages."""
    if not isinstance(broker, Keeper):
        return f"{title_of(name)}: what waits in {broker.name} itself is seen with its own tools"
    if isinstance(broker, Introduced):
        return (
            f"{title_of(name)}: {broker.name} shows only groups that it is told, and none of those "
            "known here has a queue: name the consumers, as in "
            "`postroom status MODULE:CONSUMER`, or write ?groups=NAME,... behind its address"
        )
    return ""


def queue_table(queues: Sequence[QueueStatus]) -> RenderableType:
    """Return the queues as a table."""
    rows = [
        (
            q.group or "(nobody)",
            q.topic,
            q.ready,
            q.out,
            q.delayed,
            q.dead,
            age(q.oldest_at),
            "?" if q.consumers is None else q.consumers,
        )
        for q in queues
    ]
    return made_table(
        ("group", "topic", "ready", "out", "delayed", "dead", "oldest", "consumers"), rows
    )


def _queue(queue: QueueStatus) -> dict[str, Any]:
    return {
        "group": queue.group,
        "topic": queue.topic,
        "ready": queue.ready,
        "out": queue.out,
        "delayed": queue.delayed,
        "dead": queue.dead,
        "oldest_at": queue.oldest_at,
        "consumers": queue.consumers,
    }
