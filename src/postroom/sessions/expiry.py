"""Expire the objects of a session on an engine that Postroom was not given.

A later run then reads current values. But the objects must stay readable where they cannot be
loaded again: once they are detached, in another thread, or without `await`. There they get their
former values back. Code that reads `__dict__` directly, such as pydantic, finds no values: former
ones could be written back over newer ones.

The exception is another thread that runs the only handler in progress, which may load the objects.
An expired object is loaded again without the options of its query. A session with more than 1,000
objects gives back only their columns, and not their relationships.
"""

import threading
import weakref
from collections.abc import Callable
from typing import Any

from sqlalchemy import Result, event, inspect
from sqlalchemy.engine.result import IteratorResult, SimpleResultMetaData
from sqlalchemy.ext.asyncio import async_session
from sqlalchemy.orm import InstanceState, ORMExecuteState, Session
from sqlalchemy.orm.attributes import set_committed_value
from sqlalchemy.orm.collections import collection_adapter
from sqlalchemy.util.concurrency import in_greenlet

from postroom._internal.logs import warn_once

_MAX_WITH_RELATIONSHIPS = 1000
"""Former values keep objects that refer to each other in their session, so there is a cap."""
_SHARED = (
    "its objects are read in other threads or without `await`, so they are no longer expired after "
    "a run, and a later run can overwrite newer values"
)
_SHARED_FIX = "end each run with commit() or close()"


class FormerValues:
    """What one session's objects had before they were expired; it does not keep the session."""

    def __init__(self, session: Session, is_only_run: Callable[[], bool]) -> None:
        """`is_only_run` returns whether its caller is a handler beside which no other runs."""
        self._is_only_run = is_only_run
        self._values = weakref.WeakKeyDictionary[InstanceState[Any], dict[str, object]]()
        self._thread_id = 0
        self._is_shared = False
        self._lock = threading.RLock()
        weakref.finalize(session, self._restore_all).atexit = False
        event.listen(session, "persistent_to_detached", self._on_detach)
        event.listen(session, "do_orm_execute", self._on_query)
        # These expire the objects anyway, and may have changed their rows.
        event.listen(session, "after_commit", self._forget)
        event.listen(session, "after_rollback", self._forget)

    def expire(self, session: Session, thread_id: int) -> None:
        """Expire the objects of the session, which that thread has used last."""
        with self._lock:
            if self._is_shared:
                return
            self._thread_id = thread_id
            for instance in session:
                state: InstanceState[Any] = inspect(instance, raiseerr=True)
                self._values.setdefault(state, {}).update(_loaded_values(state))
            session.expire_all()
            if len(self._values) > _MAX_WITH_RELATIONSHIPS:
                self._forget_relationships()

    def _forget_relationships(self) -> None:
        for state, values in list(self._values.items()):
            for relationship in state.mapper.relationships:
                values.pop(relationship.key, None)

    def _forget(self, _session: Session) -> None:
        with self._lock:
            self._values.clear()

    def _on_detach(self, _session: Session, instance: object) -> None:
        state: InstanceState[Any] = inspect(instance, raiseerr=True)
        with self._lock:
            _restore(state, self._values.pop(state, {}))

    def _restore_all(self) -> None:
        with self._lock:
            for state, values in list(self._values.items()):
                _restore(state, values)
                values.clear()

    def _on_query(self, query: ORMExecuteState) -> Result[Any] | None:
        """Answer the load of an attribute with its former value, where a query could fail."""
        if not query.is_select or self._can_load(query.session):
            return None
        state = query.lazy_loaded_from or query.load_options._refresh_state  # noqa: SLF001
        with self._lock:
            if state is None or state not in self._values:
                return None
            self._is_shared = True
            self._restore_all()
        warn_once("a session on another engine", _SHARED, _SHARED_FIX)
        rows = _restored_rows(query, state)
        if rows is None:
            return None
        return IteratorResult(SimpleResultMetaData(["object"]), ((row,) for row in rows))

    def _can_load(self, session: Session) -> bool:
        if async_session(session) is not None:
            return in_greenlet()
        return threading.get_ident() == self._thread_id or self._is_only_run()


def _loaded_values(state: InstanceState[Any]) -> dict[str, object]:
    loaded = state.dict
    columns = (column.key for column in state.mapper.column_attrs)
    values = {name: loaded[name] for name in columns if name in loaded}
    for relationship in state.mapper.relationships:
        name = relationship.key
        if name in loaded and relationship.lazy not in ("dynamic", "write_only"):
            values[name] = _related(loaded[name]) if relationship.uselist else loaded[name]
    return values


def _related(collection: Any) -> list[object]:
    return list(collection_adapter(collection))


def _restore(state: InstanceState[Any], values: dict[str, object]) -> None:
    instance = state.object
    for name, value in values.items():
        if instance is not None and name not in state.dict:
            set_committed_value(instance, name, value)


def _restored_rows(query: ORMExecuteState, state: InstanceState[Any]) -> list[object] | None:
    """Return what the query would load; None if the object has not had that attribute."""
    if query.is_column_load:
        is_complete = all(column.key in state.dict for column in state.mapper.column_attrs)
        # Without `await`, a query fails even for the columns that are there.
        return [state.object] if is_complete or async_session(query.session) else None
    relationship: Any = query.loader_strategy_path[-1] if query.loader_strategy_path else None
    if relationship is None or relationship.key not in state.dict:
        return None
    value = state.dict[relationship.key]
    if relationship.uselist:
        return _related(value)
    return [] if value is None else [value]
