"""Report and clear gaps: messages that a broker deleted before their group had read them.

A new group's start, an operator's reset of its position, and the deletion of handled messages are
no gaps. A recorded gap stays a problem or a warning, as it was when it was recorded.
`accept_losses` hides a gap that names several NATS subjects only if all of them match.

A consumer that may not record a gap logs the gap with the missing grant, and reads on. A
worker that may not look for gaps logs that once for each subscription, and reads on.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace

from postroom.app import Postroom
from postroom.broker import Gap, with_defaults
from postroom.checks.finding import CONSUMER_PATH
from postroom.operations.groups import consumer_of_group, is_own_group
from postroom.operations.notices import Notice, counted
from postroom.operations.sources import Sources
from postroom.operations.status.model import BrokerStatus, Status
from postroom.operations.status.problems import ProblemCode, StatusFinding, StatusNotice
from postroom.store.gap_log import (
    CLEARED,
    GapLog,
    is_accepted,
    open_gaps,
    write_gap,
)

NOT_CHECKED = "gaps_not_checked"
"""The code of the note for a check that was refused or skipped."""


def find_gaps(
    status: Status, sources: Sources, own_logs: Collection[GapLog], all_logs: Collection[GapLog]
) -> list[Gap]:
    """Return the open gaps that the brokers show now, or that consumers have recorded."""
    gaps = [gap for broker in status.brokers for gap in _shown_gaps(broker, status, sources)]
    for log in own_logs:
        gaps += [gap for gap in log.recorded if is_own_group(sources.postroom, gap.group)]
    accept_losses = sources.postroom.settings.health.accept_losses
    gaps = [gap for gap in gaps if not is_accepted(gap.topic, accept_losses)]
    # The gap of a group that several outboxes share may have been cleared in any of them.
    return open_gaps(gaps, [gap for log in all_logs for gap in log.cleared])


def _shown_gaps(broker: BrokerStatus, status: Status, sources: Sources) -> Iterator[Gap]:
    """Kafka's offset lies before the records that a worker has fetched, and can still handle."""
    reading = {
        inbox.name
        for inbox in status.consumers
        if inbox.is_alive and not (inbox.paused or inbox.operator_pause)
    }
    for queue in broker.queues or ():
        consumer = consumer_of_group(sources.postroom.name, queue.group)
        may_be_fetched = consumer in reading and not broker.counts_in_flight
        for gap in queue.gaps:
            yield replace(gap, is_certain=False) if may_be_fetched else gap


def gap_findings(status: Status, sources: Sources) -> Iterator[StatusFinding]:
    """Yield a problem for each group and topic with a certain loss."""
    for (group, topic), count in _counts(status, is_certain=True):
        consumer = consumer_of_group(sources.postroom.name, group)
        yield StatusFinding(
            code=ProblemCode.MESSAGES_LOST,
            about=f"group {group}",
            problem=f"the broker deleted {counted(count, 'unread message')} of {topic}",
            fix=f"{_repair(consumer)}; then clear this",
            command=("reconcile", CONSUMER_PATH, "--from", consumer, "--clear-gaps"),
            consumer=consumer,
        )


def gap_notices(status: Status, sources: Sources) -> Iterator[Notice]:
    """Warn of the losses that are not certain."""
    for (group, topic), count in _counts(status, is_certain=False):
        consumer = consumer_of_group(sources.postroom.name, group)
        message = (
            f"group {group}: the broker deleted {counted(count, 'message')} beyond its position, "
            f"which may include unread ones of {topic} ({_repair(consumer)}; then clear this with "
            f"`postroom reconcile {CONSUMER_PATH} --from {consumer} --clear-gaps`)"
        )
        yield StatusNotice(code=ProblemCode.POSSIBLE_GAP, message=message, consumer=consumer)


def unchecked_notices(postroom: Postroom, brokers: Iterable[BrokerStatus]) -> Iterator[Notice]:
    """Name the groups whose gaps a broker could not look for."""
    accept_losses = postroom.settings.health.accept_losses
    for broker in (broker for broker in brokers if not broker.error):
        unchecked = with_defaults(postroom.brokers[broker.name]).unchecked_gaps
        for (group, topic), reason in sorted(unchecked.items()):
            if is_own_group(postroom, group) and not is_accepted(topic, accept_losses):
                message = f"group {group}: gaps in {topic} were not checked: {reason}"
                yield Notice(code=NOT_CHECKED, message=message, level="note")


async def clear_gaps(sources: Sources, gaps: Collection[Gap], *, actor: str) -> None:
    """Record in each consumer's database that an operator has dealt with these gaps."""
    for gap in gaps:
        database = sources.inbox(consumer_of_group(sources.postroom.name, gap.group))
        await write_gap(database.store, CLEARED, gap, actor=actor)


def _counts(status: Status, *, is_certain: bool) -> list[tuple[tuple[str, str], int]]:
    counts = Counter[tuple[str, str]]()
    for gap in status.gaps:
        if gap.is_certain == is_certain:
            counts[gap.group, gap.topic] += gap.count
    return sorted(counts.items())


def _repair(consumer: str) -> str:
    return (
        f"run `postroom reconcile {CONSUMER_PATH} --from {consumer} --repair --include-in-flight` "
        "with the producer's application, while the consumer is paused so that no later message "
        "overtakes them, or, if the producer is not Postroom, have it send them again"
    )
