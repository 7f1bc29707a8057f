"""Count the losses of a stopped or paused consumer, before later messages can overtake them.

The running check cannot see a loss behind a backlog. Here the backlog is counted instead: if the
consumer lacks more messages than its queue has, the others are lost.
"""

from postroom._internal import shell
from postroom._internal.clock import nearest_moment
from postroom._internal.patterns import matches_glob
from postroom.app.wiring import resources_of
from postroom.desk.losses import Ledger
from postroom.errors import InvalidOperation
from postroom.operations.notices import counted
from postroom.operations.reconcile.compare import compare
from postroom.operations.selection import Selection
from postroom.operations.sources import Sources
from postroom.store import inbox_route, pauses_by_route


async def certain_losses(sources: Sources, name: str) -> int:
    """Return how many messages of this outbox the consumer has lost at least; 0 if unknown."""
    postroom, outbox = sources.postroom, sources.main.store
    consumer = next((one for one in sources.consumers if one.name == name), None)
    broker = None if consumer is None else resources_of(postroom).broker_for(consumer)
    if consumer is None or broker is None or sources.main.down:
        return 0
    ledger = Ledger(outbox, sources.inbox(name).store, name)
    check = await ledger.check()
    if check is None or check.checked_until is None:
        return 0
    pause = (await pauses_by_route(ledger.inbox)).get(inbox_route(name))
    if pause is not None and pause.is_for_move:
        return 0  # another consumer may have them, and a repair would repeat their effects
    lost = sum([len(await ledger.unaccounted(page, lost=True)) async for page in ledger.lost()])
    since = nearest_moment(check.checked_until)
    until = await outbox.now() - broker.features.count_lag
    accepted = postroom.settings.health.accept_losses
    if lost or since >= until or any(matches_glob(accepted, topic) for topic in consumer.topics):
        return lost
    # Sources of its own, or the caller would show the comparison's notices.
    own = await Sources(postroom, [consumer], passive=sources.passive).open()
    return (await compare(own, Selection(since=since, until=until), None)).missing


async def require_no_loss(sources: Sources, name: str) -> None:
    """Raise InvalidOperation if the consumer must not be resumed yet."""
    if lost := await certain_losses(sources, name):
        repair = f"postroom reconcile --from {shell.quote(name)} --repair --include-in-flight"
        raise InvalidOperation(
            f"consumer {name} has lost at least {counted(lost, 'message')}, which later ones would "
            f"overtake; first run `{repair}`, or else resume with --force"
        )
