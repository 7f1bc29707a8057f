"""Put messages into the current atomic block."""

from functools import lru_cache
from typing import Unpack

from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, connections
from django.dispatch import receiver

from postroom.app import Postroom
from postroom.codecs import PutOptions
from postroom.integrations.django.conf import settings_of
from postroom.integrations.django.isolation import guard_opening
from postroom.message import Message


def put(
    *events: object, using: str | None = None, **options: Unpack[PutOptions]
) -> tuple[Message, ...]:
    """Write the events to the outbox of a database, in its open `transaction.atomic()`.

    The options, the result and the errors are those of `SyncOutbox.put`. Raises NoTransaction
    outside an atomic block, and SettingsError if the database has no outbox.
    """
    alias = using or DEFAULT_DB_ALIAS
    return get_postroom(alias).sync_outbox.put(connections[alias], *events, **options)


def get_postroom(using: str | None = None) -> Postroom:
    """Return this process's `Postroom` for the outbox of a database; it is not opened."""
    alias = using or DEFAULT_DB_ALIAS
    # The test runner changes NAME at run time, without a signal.
    return _postroom(alias, connections[alias].settings_dict["NAME"])


@lru_cache(maxsize=256)
def _postroom(alias: str, _name: object) -> Postroom:
    postroom = Postroom(settings_of(alias))
    guard_opening(postroom.store, alias)
    return postroom


@receiver(setting_changed)
def _reset(*, setting: str, **_: object) -> None:
    if setting in {"POSTROOM", "DATABASES", "BASE_DIR"}:
        _postroom.cache_clear()
