"""Refuse to move a group to other partitions while its relays or consumers are running."""

from collections.abc import Sequence

from postroom.broker import Broker, Keeper
from postroom.brokers.partitions import Move
from postroom.checks.store import file_of
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.output import eprint
from postroom.drivers import store_of
from postroom.errors import PostroomError
from postroom.route import Routes
from postroom.settings import Settings

_FIX = "stop them and apply again, or pass --force if they do not use this group's topics"


async def require_stopped(
    settings: Settings, broker_name: str, broker: Broker, moves: Sequence[Move]
) -> None:
    """Raise CommandFailed if a process that is known to run still uses the old partitions."""
    if relays := await _relays(settings, broker_name):
        reason = f"cannot move {moves[0]} while relays are running: {', '.join(relays)}"
        raise CommandFailed(Exit.USAGE, reason, fix=_FIX)
    # Only the members of a partitioned group are counted reliably.
    partitioned = {move.group: move for move in moves if move.found is not None}
    for queue in await broker.queues() if partitioned and isinstance(broker, Keeper) else ():
        if queue.consumers and queue.group in partitioned:
            reason = (
                f"cannot move {partitioned[queue.group]} while consumers are running "
                f"({queue.consumers})"
            )
            fix = "if the URL's `partitions` is right, stop them and apply again"
            raise CommandFailed(Exit.USAGE, reason, fix=fix)


async def _relays(settings: Settings, broker_name: str) -> list[str]:
    """Return the live relays that publish to this broker; none if the outbox cannot be read."""
    routes = {route.name for route in Routes(settings.routes) if route.broker == broker_name}
    try:
        store = store_of(settings)
        if (path := file_of(store)) is not None and not path.exists():
            return []
        await store.open()
        try:
            relays = (await store.stats()).relays
        finally:
            await store.close()
    except PostroomError as error:
        eprint(f"warning: could not check for running relays: {error.reason}", "yellow")
        return []
    return [one.name for one in relays if one.alive and not routes.isdisjoint(one.routes)]
