"""Claim a SQLAlchemy session at a handler's first use of it; `session_claims` has the rules.

No event precedes every use, but each method reads the session's transaction or identity map before
it changes anything. The claim is exclusive if the session can join the handler's transaction.
"""
# ruff: noqa: SLF001

import asyncio
from functools import partial
from typing import Any
from weakref import ref

from sqlalchemy.orm import InstanceState, Session

from postroom.connections.await_check import is_sqlalchemy, running_task_or_thread
from postroom.connections.handlers.second_transactions import RunningHandler, running_handler
from postroom.connections.handlers.session_claims import SessionClaims, current_claims
from postroom.connections.sqlalchemy.second_sessions import adopt, handler_connections
from postroom.connections.sqlalchemy.sessions import overrides_get_bind, sync_target
from postroom.connections.sqlalchemy.uncommitted import expire_for_reuse, pending_changes


def _claim(claims: SessionClaims, session: Session, *, can_wait: bool = True) -> None:
    if claims.has_ended:
        return
    handler, caller = running_handler(), running_task_or_thread()
    can_wait &= not isinstance(caller, asyncio.Task)  # it would block the event loop
    if handler is None or handler.runner != caller or not is_sqlalchemy(handler.connection):
        claims.take(session, is_exclusive=False, can_wait=can_wait)
        return
    if session is sync_target(handler.connection):
        claims.known.add(session.hash_key)
        return
    can_join = _can_join(handler, session)
    claims.take(session, is_exclusive=can_join, can_wait=can_wait)
    claims.known.add(session.hash_key)
    if can_join and adopt(handler, session):
        claims.expirations[session.hash_key] = partial(_expire, ref(session))


def _can_join(handler: RunningHandler, session: Session) -> bool:
    pools = {connection.engine.pool for connection in handler_connections(handler)}
    binds = filter(None, (session.bind, *session.binds.values()))
    return overrides_get_bind(session) or any(bind.engine.pool in pools for bind in binds)


def _expire(reference: ref[Session], claims: SessionClaims) -> None:
    """Keep the next run from building on values that are old, or were rolled back."""
    if (session := reference()) is None:
        return
    is_in_batch = not claims.has_ended
    if claims.has_failed or (
        is_in_batch and session.expire_on_commit and not pending_changes(session)
    ):
        session.expire_all()
    else:
        expire_for_reuse(session)


def _claiming(name: str) -> property:
    def read(session: Session) -> Any:
        claims = current_claims.get()
        if claims is not None and session.hash_key not in claims.known:
            _claim(claims, session)
        return session.__dict__[name]

    def write(session: Session, value: object) -> None:
        session.__dict__[name] = value

    return property(read, write)


def _before_change(state: InstanceState[Any], *arguments: Any, **options: Any) -> None:
    """Do not wait: the new value may be computed from the other handler's uncommitted one."""
    claims = current_claims.get() if state.session_id else None
    if claims and state.session_id not in claims.known and (session := state.session) is not None:
        _claim(claims, session, can_wait=False)
    _note_change(state, *arguments, **options)


_note_change = InstanceState._modified_event
for _class, _name, _value in (
    (Session, "_transaction", _claiming("_transaction")),
    (Session, "identity_map", _claiming("identity_map")),
    (InstanceState, "_modified_event", _before_change),
):
    setattr(_class, _name, _value)
