"""Detect a consumer whose `begin` and `store` refer to different databases."""

import math
from contextlib import suppress
from datetime import timedelta

from postroom.connections import outage
from postroom.consumer.applying.ways import way_of
from postroom.consumer.declaration import Declaration
from postroom.consumer.failing import unusable
from postroom.consumer.telling import Telling
from postroom.errors import StoreError, StoreUnavailable
from postroom.events import Warned
from postroom.message import Message
from postroom.store import Query, Store, inbox_route
from postroom.whereabouts import Local, Located, driver_of

APART = "what it commits is in another database than its store: nobody tries again what fails"
TOGETHER = "let `begin` and `store` of the consumer mean the same database"
_JUST = timedelta(seconds=10)


async def at_work(store: Store, consumer: str, *, within: timedelta) -> bool:
    """Return whether this database shows that the consumer handled a message recently.

    Older rows prove nothing, because the consumer may have moved to another database.
    """
    since = await store.now() - within
    known = await store.inboxes(window=within)
    return any(one.consumer == consumer and one.last_at >= since for one in known)


async def is_apart(declared: Declaration) -> bool:
    """Return whether the consumer's transactions certainly use another database than its store.

    The store must be open. If no transaction can be started, raises StoreUnavailable for an outage,
    and otherwise SettingsError or SchemaMismatch.
    """
    store = declared.store
    if isinstance(store, Local):
        here = store.here()
    elif isinstance(store, Located):
        here = await store.located()
    else:
        return False
    way = way_of(declared)

    async def work() -> int:
        async with way.entered(declared.begin()) as connection:
            transaction = way.join(connection)
            await transaction.require(driver_of(store))
            return await transaction.run(here)

    try:
        return await way.run(work) == 0
    except Exception as error:
        if (reason := outage(error)) is not None:
            raise StoreUnavailable(reason) from error
        raise unusable(declared.name, error) from error
    finally:
        way.close()


class Sighting:
    """Checks that the store can see the rows that the consumer's own transactions wrote."""

    def __init__(self, declared: Declaration, telling: Telling) -> None:
        """Check the consumer's store, and send warnings to the observers."""
        self._store = declared.store
        self._clock = declared.clock
        self._telling = telling
        self._next = -math.inf

    async def look(self, message: Message) -> None:
        """Warn if the store cannot find a just-stored message, which would never be handled."""
        now = self._clock.elapsed()
        if now < self._next or not isinstance(self._store, Store):
            return
        self._next = now + _JUST.total_seconds()
        # The inbox worker reports an unusable store.
        with suppress(StoreError):
            sees = await self._sees(self._store, message)
            if sees is not None:
                self._next = math.inf
            if sees is False:
                self._warn()

    async def _sees(self, store: Store, message: Message) -> bool | None:
        """Return whether the store sees the message; None if the result is inconclusive."""
        consumer = self._telling.consumer
        query = Query(ids=(message.id,), route=inbox_route(consumer))
        if await store.find(query, limit=1):
            return True
        # It may already have been handled.
        return None if await at_work(store, consumer, within=_JUST) else False

    def _warn(self) -> None:
        consumer = self._telling.consumer
        self._telling.observers.emit(
            Warned(
                about=f"consumer {consumer}",
                problem=APART,
                cure=TOGETHER,
            )
        )
