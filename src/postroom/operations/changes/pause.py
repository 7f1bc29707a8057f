"""Pause and resume a consumer, a route or a periodic task."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from postroom._internal.arguments import check_arguments
from postroom._internal.redact import redacted
from postroom._internal.user_input import suggestion
from postroom.errors import ConsumerNotFound, InvalidOperation, StoreUnavailable
from postroom.operations.changes.execute import announce, checked_actor, one_line
from postroom.operations.changes.schedules import cover_pause, find_schedule
from postroom.operations.notices import Notice
from postroom.operations.selection import live_relays
from postroom.operations.sources import Database, Sources
from postroom.store import (
    MAX_PAUSE_REASON,
    Pause,
    consumer_of,
    inbox_route,
    pauses_by_route,
    periodic_route,
    periodic_task_of,
    route_title,
)

PauseAction = Literal["pause", "resume"]


@dataclass(frozen=True, slots=True, kw_only=True)
class PauseResult:
    """The result of `Operations.pause` or `resume`."""

    route: str
    """`inbox:NAME` for a consumer, and `periodic:CONSUMER:NAME` for a periodic task."""
    changed: bool
    """False if it was in that state already."""
    pause: Pause | None
    """The pause that now applies."""
    warnings: Sequence[Notice] = ()


async def read_pauses(sources: Sources) -> dict[str, Pause]:
    """Return the pauses of the outbox's routes, and of consumers and tasks in any database."""
    return {
        pause.route: pause
        for home, pause in await sources.optional("the pauses", lambda store: store.pauses())
        if home is sources.main or consumer_of(pause.route) or periodic_task_of(pause.route)
    }


async def change_pause(
    sources: Sources,
    action: PauseAction,
    *,
    consumer: str | None,
    route: str | None,
    task: str | None,
    actor: str,
    reason: str,
    before_resume: Callable[[Sources, str], Awaitable[None]] | None = None,
) -> PauseResult:
    """Record the change in the database that the processes of the consumer or route read."""
    check_arguments(change_pause, InvalidOperation, consumer=consumer, route=route, reason=reason)
    check_arguments(change_pause, InvalidOperation, task=task)
    if (consumer is None and task is None) == (route is None):
        raise InvalidOperation(f"{action} needs either a consumer or a route, or a periodic task")
    actor, reason = one_line("actor", checked_actor(actor)), redacted(one_line("reason", reason))
    if len(reason.encode()) > MAX_PAUSE_REASON:
        raise InvalidOperation(f"the reason is too long: at most {MAX_PAUSE_REASON} bytes")
    route = inbox_route(consumer or "") if route is None else route
    database = sources.main
    consumer, task = periodic_task_of(route) or (consumer, task)
    if task is not None:
        database, record = await find_schedule(sources, task, consumer)
        route = periodic_route(record.consumer, record.name)
    elif (consumer := consumer_of(route)) is not None:
        database = await _home_of(sources, consumer)
    elif route not in await pauses_by_route(database.store):
        await _check_route(sources, route)
    store = database.store
    warnings = []
    if action == "pause":
        warnings = await _warnings(sources, database, route)
    elif current := (await pauses_by_route(database.store)).get(route):
        if consumer is not None and task is None and before_resume is not None:
            await before_resume(sources, consumer)
        warnings = await _resume_warnings(sources, current, consumer, task)
        await _end_wait(database, current)
    change = store.pause if action == "pause" else store.resume
    if changed := await change(route, actor=actor, reason=reason):
        announce(sources, action, 1)
    pause = (await pauses_by_route(database.store)).get(route)
    return PauseResult(route=route, changed=changed, pause=pause, warnings=tuple(warnings))


async def _end_wait(database: Database, pause: Pause) -> None:
    """Record that a waiting consumer starts without a move, or its workers pause it again."""
    if pause.cause in {"missing_move", "older_code"} and (name := consumer_of(pause.route)):
        await database.store.change_consumer(name, lambda old, now: replace(old, resumed_at=now))


async def _resume_warnings(
    sources: Sources, pause: Pause, consumer: str | None, task: str | None
) -> list[Notice]:
    if task is not None:
        return await cover_pause(sources, task, consumer, pause)
    if pause.cause == "unfinished_move":
        text = f"its keys may now be handled out of order, because {pause.reason}"
        return [Notice(code="out_of_order", message=text)]
    return []


async def _home_of(sources: Sources, consumer: str) -> Database:
    """A group in a broker does not count: it does not tell which database its consumer reads."""
    routes, homes = sources.postroom.routes, sources.homes
    if consumer not in homes:
        homes = {name: sources.main for route in routes for name in route.consumers}
        homes |= await sources.inboxes()
        for database, pauses in (
            await sources.each(lambda home: pauses_by_route(home.store))
        ).items():
            homes |= dict.fromkeys(filter(None, map(consumer_of, pauses)), database)
    home = homes.get(consumer)
    if home is not None and not home.down:
        return home
    if outages := [note.message for note in sources.notices if note.code == "store_unreachable"]:
        raise StoreUnavailable("; ".join(outages))
    problem = f"the database has no consumer {consumer!r:.80}"
    if routes.named(consumer) is not None:
        problem += ", but there is a route of that name"
    elif homes:
        problem += f" ({suggestion(consumer, sorted(homes))})"
    raise ConsumerNotFound(problem, fix="if it is new or has its own database, pass `consumers`")


async def _check_route(sources: Sources, name: str) -> None:
    routes = sources.postroom.routes
    if (route := routes.named(name)) is None:
        stats = await sources.main.store.quick_stats()
        served = (served for relay in stats.relays for served in relay.routes)
        known = {*(route.name for route in routes), *stats.counts, *served}
        if name not in known:
            hint = suggestion(name, sorted(other for other in known if not consumer_of(other)))
            raise InvalidOperation(f"there is no route {name!r:.80}; {hint}")
    elif route.external:
        raise InvalidOperation(f"route {name} is external; pause or resume its connector instead")
    elif not route.uses_broker:
        consumers = ", ".join(route.consumers)
        raise InvalidOperation(
            f"route {name} has no relay; name its consumers instead: {consumers}"
        )


async def _warnings(sources: Sources, database: Database, route: str) -> list[Notice]:
    if periodic_task_of(route):
        return []
    relays = (await database.store.quick_stats()).relays
    warnings = []
    if not live_relays(relays, route):
        text = f"no process of {route_title(route)} has a heartbeat in {database.title}"
        if consumer_of(route):
            text += ", which is normal if it is stopped or in the mode `broker`"
        warnings.append(Notice(code="no_heartbeat", message=text, level="note"))
    if (configured := sources.postroom.routes.named(route)) and configured.consumers:
        text = f"its local consumers continue: {', '.join(configured.consumers)}"
        warnings.append(Notice(code="local_consumers", message=text, level="note"))
    if database.owner and sources.postroom.name:
        text = f"{database.title} belongs to no outbox, so the pause covers the messages of all"
        warnings.append(Notice(code="shared_inbox", message=text))
    return warnings
