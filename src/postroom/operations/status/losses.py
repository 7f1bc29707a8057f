"""Report the messages that running processes have found lost, and let an operator give them up."""

import json
from collections.abc import Iterator, Sequence

from postroom._internal import shell
from postroom.checks.finding import CONSUMER_PATH
from postroom.desk.losses import Ledger
from postroom.operations.notices import Notice, counted
from postroom.operations.status.problems import ProblemCode, StatusFinding
from postroom.store import Store
from postroom.store.reconciling import LossCheck

NOT_CHECKED = "losses_not_checked"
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
