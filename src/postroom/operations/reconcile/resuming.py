"""Keep a paused consumer from continuing ahead of the messages that it has lost."""

from postroom._internal import shell
from postroom._internal.clock import nearest_moment
from postroom._internal.patterns import matches_glob
from postroom.desk.losses import Ledger
from postroom.errors import InvalidOperation
from postroom.operations.notices import counted
from postroom.operations.reconcile.compare import compare
from postroom.operations.selection import Selection
from postroom.operations.sources import Sources


async def require_no_loss(sources: Sources, name: str) -> None:
    """Raise InvalidOperation if later messages would overtake some that are certainly lost.

    The running check cannot see a loss behind the backlog of a pause, so this counts the backlog.
    """
    given = [consumer for consumer in sources.consumers if consumer.name == name]
    if not given or sources.main.down:
        return
    ledger = Ledger(sources.main.store, sources.inbox(name).store, name)
    check = await ledger.check()
    if check is None or check.checked_until is None:
        return
    lost = sum([len(await ledger.unaccounted(page, lost=True)) async for page in ledger.lost()])
    accepted = sources.postroom.settings.health.accept_losses
    if not (lost or any(matches_glob(accepted, topic) for topic in given[0].topics)):
        own = await Sources(sources.postroom, given).open()  # or the resume would show its notices
        unchecked = Selection(since=nearest_moment(check.checked_until))
        lost = (await compare(own, unchecked, None)).missing
    if lost:
        repair = f"postroom reconcile --from {shell.quote(name)} --repair --include-in-flight"
        raise InvalidOperation(
            f"consumer {name} has lost at least {counted(lost, 'message')}, which later ones would "
            f"overtake; first run `{repair}`, or else resume with --force"
        )
