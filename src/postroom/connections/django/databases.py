"""Roll back a Django handler's writes to other databases, as a router sends them, if it fails.

Each other database gets an atomic block when the handler first uses it. Those blocks commit just
before the handler's own, so a crash between the two repeats their writes, and loses none.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

from postroom.connections.django.scope import django_db

_FAILED = (
    "the handler continued after a failed statement on {alias!r}, and its writes there were "
    "discarded; wrap statements that may fail in their own transaction.atomic(using={alias!r})"
)
_BLOCKS = 2
"""How many atomic blocks `_join` enters."""


@contextmanager
def other_databases_joined(own: Any, require: Callable[[Any], None]) -> Iterator[None]:
    """Surround the handlers; `NothingUncommitted` rolls back the blocks that this leaves open."""
    others = [other for other in django_db().connections.all() if other.alias != own.alias]
    depths: dict[Any, int] = {}
    try:
        for other in others:
            if other.in_atomic_block:  # in a TestCase
                _join(other, depths)
            else:
                other.ensure_connection = partial(_join, other, depths)
                other.set_autocommit = partial(_set_autocommit, other)
        yield
    finally:
        for other in others:
            _unhook(other)
        for other in depths:
            other.commit_on_exit = True
    if depths and all(len(other.atomic_blocks) == depth for other, depth in depths.items()):
        _commit(own, list(depths), require)


def _unhook(connection: Any) -> None:
    vars(connection).pop("ensure_connection", None)
    vars(connection).pop("set_autocommit", None)


def _set_autocommit(connection: Any, *arguments: Any, **options: Any) -> None:
    """A handler that manages a transaction by hand keeps it."""
    _unhook(connection)
    connection.set_autocommit(*arguments, **options)


def _join(connection: Any, depths: dict[Any, int]) -> None:
    """The caller may be entering the handler's own `atomic`, whose exit must find another block."""
    _unhook(connection)
    if connection.in_atomic_block or connection.get_autocommit():
        atomic = django_db().transaction.atomic
        atomic(using=connection.alias).__enter__()
        atomic(using=connection.alias, savepoint=False).__enter__()
        depths[connection] = len(connection.atomic_blocks)


def _commit(own: Any, others: list[Any], require: Callable[[Any], None]) -> None:
    require(own)
    for other in others:
        if other.needs_rollback:
            raise RuntimeError(_FAILED.format(alias=other.alias))
        if other.vendor in ("postgresql", "mysql"):
            require(other)
    if own.vendor == "postgresql":
        own.check_constraints()  # Django's foreign keys would fail only at the last commit
    for other in others:
        if len(other.atomic_blocks) == _BLOCKS:
            hooks, other.run_on_commit = other.run_on_commit, []
            for _, hook, robust in hooks:
                own.on_commit(hook, robust=robust)
        for block in reversed(other.atomic_blocks[-_BLOCKS:]):
            block.__exit__(None, None, None)


@contextmanager
def new_connections() -> Iterator[None]:
    """Give the block connections of its own, except where a TestCase must roll its writes back."""
    db = django_db()

    def close(connection: Any) -> None:
        with suppress(db.Error):
            connection.close()

    with ExitStack() as undo:
        for old in db.connections.all():
            if not any(block._from_testcase for block in old.atomic_blocks):  # noqa: SLF001
                new = db.connections[old.alias] = db.connections.create_connection(old.alias)
                undo.callback(close, new)
                undo.callback(db.connections.__setitem__, old.alias, old)
        yield
