"""Put messages into the current atomic block."""

from functools import lru_cache
from typing import Any, Unpack, cast

from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.dispatch import receiver

from postroom.app import Postroom
from postroom.app.wiring import share_middleware
from postroom.codecs.encoding import PutOptions
from postroom.consumer.handlers import Middleware
from postroom.errors import NoTransaction
from postroom.integrations.django.conf import settings_of
from postroom.integrations.django.isolation import guard_opening
from postroom.message import Message

project_middleware: list[Middleware] = []
"""What `get_postroom().middleware` has added; it applies to every `DjangoConsumer`."""


def put(
    *events: object, using: str | None = None, **options: Unpack[PutOptions]
) -> tuple[Message, ...]:
    """Write the events to the outbox of a database, in its open `transaction.atomic()`.

    The options, the result and the errors are those of `SyncOutbox.put`. Raises NoTransaction
    outside an atomic block, and SettingsError if the database has no outbox.
    """
    alias = using or DEFAULT_DB_ALIAS
    return get_postroom(alias).sync_outbox.put(connections[alias], *events, **options)


def put_task(
    event: object, alias: str, *, fix: str, **options: Unpack[PutOptions]
) -> tuple[Message, ...]:
    """Put the task into the open atomic block, or commit it if no database has one."""
    in_block = open_blocks()
    if alias in in_block:
        return put(event, using=alias, **options)
    if in_block:
        raise NoTransaction(
            f"the task is stored in the database {alias!r}, so it would not roll back with the "
            f"open atomic block on {in_block[0]!r}: {fix}, or accept that by opening "
            f"transaction.atomic(using={alias!r}) too"
        )
    with transaction.atomic(using=alias):
        return put(event, using=alias, **options)


def open_blocks() -> list[str]:
    """Return the databases with an open atomic block, other than those of a `TestCase`."""
    return [
        connection.alias
        for connection in connections.all(initialized_only=True)
        if not all(cast("Any", block)._from_testcase for block in connection.atomic_blocks)  # noqa: SLF001
    ]


def get_postroom(using: str | None = None) -> Postroom:
    """Return this process's `Postroom` for the outbox of a database; it is not opened."""
    alias = using or DEFAULT_DB_ALIAS
    # The test runner changes NAME at run time, without a signal.
    return _postroom(alias, connections[alias].settings_dict["NAME"])


@lru_cache(maxsize=256)
def _postroom(alias: str, _name: object) -> Postroom:
    postroom = Postroom(settings_of(alias))
    share_middleware(postroom, project_middleware)
    guard_opening(postroom.store, alias)
    return postroom


@receiver(setting_changed)
def _reset(*, setting: str, **_: object) -> None:
    if setting in {"POSTROOM", "DATABASES", "BASE_DIR"}:
        _postroom.cache_clear()
