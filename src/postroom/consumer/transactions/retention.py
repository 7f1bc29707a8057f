"""Record a consumer's inbox retention in its database, where every prune finds it."""

from collections.abc import Awaitable, Callable

from postroom._internal.observers import Observers
from postroom.connections import outage, persistently_async
from postroom.connections.outages import caused_by_server
from postroom.consumer.failures import reason_of, warning
from postroom.consumer.options import ConsumerOptions
from postroom.statement import Statement
from postroom.store import Retaining


async def record_retention(
    options: ConsumerOptions, write: Callable[[Statement], Awaitable[int]]
) -> None:
    """Record the retention; raise on an outage or a timeout, and warn about any other error."""
    if options.retention is None or not isinstance(options.store, Retaining):
        return
    statement = options.store.retain(options.name, options.retention)
    try:
        await persistently_async(lambda: write(statement), options.clock)
    except Exception as error:
        if outage(error) is not None or caused_by_server(error):
            raise
        # A consumer without `versions` works without access to that table.
        problem = f"its retention is not recorded, so a shorter one may apply: {reason_of(error)}"
        fix = "grant select, insert and update on postroom_version to the role of `begin`"
        Observers(options.observers).emit(warning(options.name, problem, fix))
