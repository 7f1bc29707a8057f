"""Read a consumer's cancellations, and clear those of the messages that may run again."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from postroom.errors import StoreError, StoreUnavailable
from postroom.message import State
from postroom.store import Query, Store, consumer_of
from postroom.store.workers import fingerprint


async def read_cancellations(store: Store, consumer: str) -> Mapping[str, str]:
    """Return the consumer's cancellations; none if the role may not read them."""
    try:
        return await store.cancellations(consumer)
    except StoreUnavailable:
        raise
    except StoreError:
        return {}


async def clear_cancelled(store: Store, consumer: str, message_ids: Collection[str]) -> None:
    """Let those of the messages that were cancelled run again."""
    cancellations = await read_cancellations(store, consumer)
    if cancelled := cancellations.keys() & map(fingerprint, message_ids):
        await store.clear_cancellations(consumer, cancelled)


async def maybe_cancelled(store: Store, query: Query, limit: int) -> dict[str, list[str]]:
    """Return the ids of the matching dead rows by consumer, unless none can be cancelled."""
    named = consumer_of(query.route or "")
    if query.route is not None and not (named and await read_cancellations(store, named)):
        return {}
    ids: dict[str, list[str]] = {}
    query = replace(query, states=query.states or [State.DEAD])
    for row in await store.find(query, limit=limit):
        if row.state is State.DEAD and (consumer := consumer_of(row.route)):
            ids.setdefault(consumer, []).append(row.message.id)
    return ids


async def clear_before_replay(store: Store, query: Query, limit: int) -> None:
    """Let the matching dead rows run; done later, a worker could make them dead again."""
    for consumer, ids in (await maybe_cancelled(store, query, limit)).items():
        await clear_cancelled(store, consumer, ids)
