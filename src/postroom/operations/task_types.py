"""Find the message type that an operator means by a task's name."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from postroom.errors import InvalidOperation
from postroom.message import Entry, State
from postroom.operations.selection import UNSTORABLE, Selection, known_consumers, query_of
from postroom.operations.sources import Database, Sources
from postroom.route import local_type, task_name
from postroom.store import Query, consumer_of, inbox_route
from postroom.store.type_spellings import TypeSpellings
from postroom.tasks.declaring import DEFAULT_CONSUMER

_QUICK_ROWS = 5000


async def with_task_type(sources: Sources, selection: Selection, *states: State) -> Selection:
    """Return the selection with the full type in place of a task's name."""
    return replace(selection, type=await full_type(sources, query_of(selection, *states)))


async def full_type(sources: Sources, query: Query, *, quick: bool = False) -> str | None:
    """Return the query's type or, if no row in its states has that, the task with this name.

    A function's name also stands for the calls that have their module in their type. With `quick`,
    only the newest sent rows count. Raises InvalidOperation if the tasks of several
    consumers have such rows.
    """
    name, route, states = query.type, query.route, query.states or tuple(State)
    if not name or task_name(name) or UNSTORABLE.search(name + (route or "")):
        return name
    if await _has_row(sources, Query(states=states, route=route, type=name), quick=quick):
        return name
    types = []
    consumers = await _consumers(sources) if route is None else [consumer_of(route)]
    for consumer in sorted(each for each in consumers if each and ":" not in each):
        calls = Query(states=states, route=inbox_route(consumer))
        spellings = [
            task_type
            for task_type in await _spellings(sources, consumer, name)
            if await _has_row(sources, replace(calls, type=task_type), quick=quick)
        ]
        if spellings:
            types.append(TypeSpellings.of(spellings) if len(spellings) > 1 else spellings[0])
    if len(types) > 1:
        raise InvalidOperation(
            f"several consumers have a task {name}", fix=f"give the type {' or '.join(types)}"
        )
    return types[0] if types else name


async def _spellings(sources: Sources, consumer: str, name: str) -> list[str]:
    """Return the task's type; unless a task has just that one, add those with a module."""
    recorded = await sources.each(lambda database: database.abilities.workers())
    modules_by_type: list[Mapping[str, str | None]] = [
        {handler.type: handler.module for handler in worker.handlers}
        for workers in recorded.values()
        for worker in workers
    ]
    modules_by_type += [
        {kind: task.module for kind, task in declared.handlers.tasks.items()}
        for declared in sources.consumers
    ]
    short_type = local_type(consumer, name)
    qualified_types = {
        kind
        for modules in modules_by_type
        for kind, module in modules.items()
        if short_type not in modules and kind == local_type(consumer, f"{module}.{name}")
    }
    return [short_type, *sorted(qualified_types)]


async def _consumers(sources: Sources) -> Collection[str | None]:
    async def of_database(database: Database) -> Collection[str]:
        if (store := database.abilities.range_searchable) is not None:
            return (await store.participants()).consumers
        return known_consumers(await database.abilities.quick_stats())

    recorded = await sources.each(of_database)
    return {DEFAULT_CONSUMER, *sources.homes}.union(*recorded.values())


async def _has_row(sources: Sources, query: Query, *, quick: bool) -> bool:
    for database in sources.databases:
        if not database.down:
            with sources.tolerating(database):
                # One state at a time, because each has its own index; sent rows are the most.
                for state in sorted(query.states, key=lambda state: state is State.SENT):
                    if await _first(database, replace(query, states=(state,)), quick=quick):
                        return True
    return False


async def _first(database: Database, query: Query, *, quick: bool) -> Sequence[Entry]:
    store = database.abilities.range_searchable
    if store is None or not quick or State.SENT not in query.states:
        return await database.store.find(query, limit=1)
    newest = await store.search_range(Query(), limit=1)
    after_seq = max(newest[0].seq - _QUICK_ROWS, 0) if newest else 0
    return await store.search_range(replace(query, after_seq=after_seq), limit=1)
