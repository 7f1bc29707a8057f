"""Find the message type that an operator means by a task's name."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from postroom.errors import InvalidOperation
from postroom.message import Entry, State
from postroom.operations.selection import UNSTORABLE, Selection, query_of
from postroom.operations.sources import Database, Sources
from postroom.policies.route import local_type, task_name
from postroom.store import Query, consumer_of, inbox_route
from postroom.tasks.declaring import DEFAULT_CONSUMER

_QUICK_ROWS = 5000


async def with_task_type(sources: Sources, selection: Selection, *states: State) -> Selection:
    """Return the selection with the full type in place of a task's name."""
    query = await with_full_type(sources, query_of(selection, *states))
    return replace(selection, type=query.type, other_types=query.other_types)


async def with_full_type(sources: Sources, query: Query, *, quick: bool = False) -> Query:
    """Return the query; if no row in its states has its type, with the task of that name.

    A function's name also stands for the calls that have their module in their type. With `quick`,
    only the newest sent rows count. Raises InvalidOperation if the tasks of several
    consumers have such rows.
    """
    name, route, states = query.type, query.route, query.states or tuple(State)
    if not name or task_name(name) or UNSTORABLE.search(name + (route or "")):
        return query
    if await _has_row(sources, Query(states=states, route=route, type=name), quick=quick):
        return query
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
            types.append(spellings)
    if len(types) > 1:
        raise InvalidOperation(
            f"several consumers have a task {name}",
            fix=f"give the type {' or '.join(own[0] for own in types)}",
        )
    return replace(query, type=types[0][0], other_types=types[0][1:]) if types else query


async def _spellings(sources: Sources, consumer: str, name: str) -> list[str]:
    """Return the task's type; unless a task has just that one, add those with a module."""
    recorded = await sources.each(lambda database: database.store.workers())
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
    recorded = await sources.each(lambda database: database.store.participants())
    return {DEFAULT_CONSUMER, *sources.homes}.union(*(own.consumers for own in recorded.values()))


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
    store = database.store
    if not quick or State.SENT not in query.states:
        return await database.store.find(query, limit=1)
    newest = await store.search_range(Query(), limit=1)
    after_seq = max(newest[0].seq - _QUICK_ROWS, 0) if newest else 0
    return await store.search_range(replace(query, after_seq=after_seq), limit=1)
