"""Call a function after each commit of SQLAlchemy, once the committing code may continue."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any
from unittest.mock import patch

from sqlalchemy.engine import RootTransaction, Transaction
from sqlalchemy.orm import SessionTransaction
from sqlalchemy.util.concurrency import await_only, in_greenlet

from postroom.connections.sqlalchemy.sessions import outer_transactions

_is_committing = ContextVar("postroom_is_committing", default=False)


@contextmanager
def after_commits(
    callback: Callable[[Callable[[Awaitable[Any]], Any] | None], None],
) -> Iterator[None]:
    """In async code, the callback gets a function that awaits.

    SQLAlchemy's events are too early: they run before the commit, or while the session has not
    finished it.
    """

    def notifying(commit: Callable[..., None]) -> Callable[..., None]:
        @wraps(commit)
        def commit_and_notify(transaction: Any, *args: Any, **kwargs: Any) -> None:
            __tracebackhide__ = True
            if _is_committing.get() or not _is_outermost(transaction):
                commit(transaction, *args, **kwargs)
                return
            token = _is_committing.set(True)
            try:
                commit(transaction, *args, **kwargs)
            finally:
                _is_committing.reset(token)
            callback(await_only if in_greenlet() else None)

        return commit_and_notify

    with (
        patch.object(SessionTransaction, "commit", notifying(SessionTransaction.commit)),
        patch.object(Transaction, "commit", notifying(Transaction.commit)),
    ):
        yield


def _is_outermost(transaction: object) -> bool:
    if isinstance(transaction, SessionTransaction):
        return transaction.parent is None and transaction.session not in outer_transactions
    return isinstance(transaction, RootTransaction)
