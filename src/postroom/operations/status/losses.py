"""Report the messages that running processes have found lost, and let an operator give them up."""

import asyncio
import json
from collections.abc import Iterator, Sequence
from contextlib import suppress

from postroom._internal import shell
from postroom.checks.finding import CONSUMER_PATH
from postroom.desk.losses import Ledger
from postroom.errors import PostroomError
from postroom.operations.notices import Notice, counted
from postroom.operations.reconcile.certain_losses import certain_losses
from postroom.operations.sources import Sources
from postroom.operations.status.model import Status
from postroom.operations.status.problems import ProblemCode, StatusFinding
from postroom.store import Store
from postroom.store.reconciling import LossCheck

NOT_CHECKED = "losses_not_checked"
_MAX_COMPARED = 10_000
"""The largest backlog that each reading of the status compares with the outbox."""
_TIMEOUT = 2.0
_REPAIR = "--repair", "--include-in-flight"
"""A paused consumer has a backlog, which hides the newest losses from a plain repair."""


def loss_findings(checks: Sequence[LossCheck]) -> Iterator[StatusFinding]:
    """Yield a problem for each consumer with lost messages."""
    for check in checks:
        if check.lost:
            yield StatusFinding(
                code=ProblemCode.MESSAGES_LOST,
                about=f"consumer {check.consumer}",
                problem=f"{counted(check.lost, 'sent message')} never reached it, and its broker "
                "does not have them",
                fix=f"first run `postroom pause {shell.quote(check.consumer)}`, so that no later "
                "message overtakes them; check that the relays have the workers' broker URL, and "
                "restore any deleted binding with `postroom topology --apply`; "
                "unless someone has deleted rows of the inbox table, whose effects would repeat, "
                "deliver them from the outbox, and then resume the consumer",
                command=("reconcile", CONSUMER_PATH, "--from", check.consumer, *_REPAIR),
                consumer=check.consumer,
            )


async def with_hidden_losses(
    findings: Sequence[StatusFinding], status: Status, sources: Sources
) -> list[StatusFinding]:
    """Advise the repair in place of the start of a stopped consumer that has lost messages."""
    results = list(findings)
    reported = {one.consumer for one in findings if one.code is ProblemCode.MESSAGES_LOST}
    stopped = {one.consumer for one in findings if one.code is ProblemCode.NO_WORKER} - reported
    queues = [queue for broker in status.brokers for queue in broker.queues or ()]
    for consumer in (one for one in sources.consumers if one.name in stopped):
        name, own = consumer.name, [queue for queue in queues if queue.group == consumer.group]
        is_read = any(queue.consumers for queue in own)
        if is_read or not 0 < sum(queue.ready for queue in own) <= _MAX_COMPARED:
            continue
        with suppress(PostroomError, TimeoutError):  # other findings report an outage
            async with asyncio.timeout(_TIMEOUT):
                lost = await certain_losses(sources, name)
            if lost:
                start = ProblemCode.NO_WORKER, name
                results = [one for one in results if (one.code, one.consumer) != start]
                results.append(_loss_before_start(name, lost))
    return results


def _loss_before_start(name: str, lost: int) -> StatusFinding:
    return StatusFinding(
        code=ProblemCode.MESSAGES_LOST,
        about=f"consumer {name}",
        problem=f"it is not running, and its queue lacks at least {counted(lost, 'sent message')}",
        fix="before you start it, deliver them from the outbox, or later messages overtake them",
        command=("reconcile", CONSUMER_PATH, "--from", name, *_REPAIR),
        consumer=name,
    )


def loss_notices(checks: Sequence[LossCheck]) -> Iterator[Notice]:
    """Name the consumers whose losses would go unnoticed."""
    for check in checks:
        if check.unchecked:
            extent = "not" if check.checked_until is None else "only partly"
            text = f"consumer {check.consumer} is {extent} checked for lost messages"
            yield Notice(code=NOT_CHECKED, message=f"{text}: {check.unchecked}", level="note")


async def give_up(outbox: Store, consumer: str, *, actor: str) -> None:
    """Stop reporting the consumer's lost messages, and let prunes delete them."""
    async for page in Ledger(outbox, outbox, consumer).lost():
        detail = json.dumps({"consumer": consumer}, ensure_ascii=False)
        await outbox.record("give-up", actor=actor, detail=detail, count=len(page))
        await outbox.forget_losses(consumer, [row.seq for row in page])
