"""The scope of a handler's run in Flask: an application context of its own, on every path."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from functools import partial
from typing import Any

from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy

from postroom.connections.detect import trusted
from postroom.connections.handlers.call_scope import CallScope, with_call_scope
from postroom.connections.sqlalchemy.handler_scope import call_sessions, handler_transaction

_CONTEXT_IS_USED = "postroom.context_is_used"
"""A key in `Session.info`: whether a handler has run in the context of its transaction."""


def transactions(app: Flask, db: SQLAlchemy) -> Callable[[], AbstractContextManager[Any]]:
    """Return the `begin` of this application's consumers."""

    @contextmanager
    def begin() -> Iterator[Any]:
        with app.app_context(), handler_transaction(db.session) as session:
            session.info[_CONTEXT_IS_USED] = False
            yield session

    return with_call_scope(trusted(begin), partial(_call, app, db))


@contextmanager
def context_per_message(db: SQLAlchemy, context: Any) -> Iterator[None]:
    """A middleware that gives each later handler of a batch a new context with the same session."""
    session: Any = getattr(context, "connection", None)
    info = session.info if hasattr(session, "expunge_all") else {}
    if _CONTEXT_IS_USED not in info:
        yield
    elif not info[_CONTEXT_IS_USED]:
        info[_CONTEXT_IS_USED] = True
        yield
    else:
        session.flush()  # column defaults and listeners may read `g`
        try:
            with current_app.app_context():
                db.session.registry.set(session)
                try:
                    yield
                    session.flush()
                finally:
                    db.session.registry.clear()  # or the teardown would close it
        finally:
            db.session.registry.set(session)  # a custom `scopefunc` may ignore the context


@asynccontextmanager
async def _call(app: Flask, db: SQLAlchemy, awaited: bool) -> AsyncIterator[CallScope]:
    # The context is innermost, because a teardown function may commit.
    async with call_sessions(db.session, awaited) as sessions:
        with app.app_context() if awaited else nullcontext() as context:
            yield partial(_in_thread, app, db, sessions, vars(context.g) if context else {})


@contextmanager
def _in_thread(
    app: Flask, db: SQLAlchemy, sessions: CallScope, handler_values: dict[str, Any]
) -> Iterator[None]:
    """Use a new context, whose teardown runs in this thread, with a copy of the handler's `g`."""
    with sessions(), app.app_context() as context:
        values = vars(context.g)
        copied = {name: value for name, value in list(handler_values.items()) if name not in values}
        values.update(copied)
        # The next `run_sync` may change an object that this one has loaded.
        registry = getattr(db.session, "registry", None)  # a test may have replaced the session
        try:
            with getattr(registry, "carrying_session", nullcontext)():
                yield
        finally:
            for name, value in copied.items():
                if name in values and values[name] is value:
                    del values[name]  # the teardown must not close what the handler still uses
