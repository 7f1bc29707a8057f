"""Report and clear gaps: messages that a broker deleted before their group had read them."""

from collections import Counter
from collections.abc import Collection, Iterator

from postroom.abilities.gap_log import CLEARED, GapLog, open_gaps, write_gap
from postroom.broker import Gap
from postroom.checks.finding import CONSUMER_PATH
from postroom.operations.groups import consumer_of_group, is_own_group
from postroom.operations.notices import Notice, counted
from postroom.operations.sources import Sources
from postroom.operations.status.model import Status
from postroom.operations.status.problems import ProblemCode, StatusFinding

POSSIBLE_GAP = "possible_gap"
"""The code of the warning for a gap that may hold no message of its group."""


def find_gaps(
    status: Status, sources: Sources, own_logs: Collection[GapLog], all_logs: Collection[GapLog]
) -> list[Gap]:
    """Return the open gaps that the brokers show now, or that consumers have recorded."""
    queues = [queue for broker in status.brokers for queue in broker.queues or ()]
    gaps = [gap for queue in queues for gap in queue.gaps]
    for log in own_logs:
        gaps += [gap for gap in log.recorded if is_own_group(sources.postroom, gap.group)]
    # The gap of a group that several outboxes share may have been cleared in any of them.
    return open_gaps(gaps, [gap for log in all_logs for gap in log.cleared])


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
    """Warn of deleted messages of which the broker cannot tell whether the group wanted them."""
    for (group, topic), count in _counts(status, is_certain=False):
        consumer = consumer_of_group(sources.postroom.name, group)
        message = (
            f"group {group}: the broker deleted {counted(count, 'message')} beyond its position, "
            f"which may include unread ones of {topic} ({_repair(consumer)}; then clear this with "
            f"`postroom reconcile {CONSUMER_PATH} --from {consumer} --clear-gaps`)"
        )
        yield Notice(code=POSSIBLE_GAP, message=message)


async def clear_gaps(sources: Sources, gaps: Collection[Gap], *, actor: str) -> None:
    """Record in each consumer's database that an operator has dealt with these gaps."""
    for gap in gaps:
        database = sources.inbox(consumer_of_group(sources.postroom.name, gap.group))
        await write_gap(database.abilities.require_audit_writer(), CLEARED, gap, actor=actor)


def _counts(status: Status, *, is_certain: bool) -> list[tuple[tuple[str, str], int]]:
    counts = Counter[tuple[str, str]]()
    for gap in status.gaps:
        if gap.is_certain == is_certain:
            counts[gap.group, gap.topic] += gap.count
    return sorted(counts.items())


def _repair(consumer: str) -> str:
    return (
        f"run `postroom reconcile {CONSUMER_PATH} --from {consumer} --repair` with the producer's "
        "application or, if the producer is not Postroom, have it send them again"
    )
