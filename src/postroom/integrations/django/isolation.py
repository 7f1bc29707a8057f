"""Keep Postroom's own connections inside the isolation of a Django test run.

In a test, commands and consumers reach only the aliases in the test's `databases`.
`POSTROOM_STORE`, `outboxes`, `discovery` and brokers apply only if the test itself sets them.
"""

import atexit
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from functools import cache

from django.conf import UserSettingsHolder
from django.conf import settings as django_settings
from django.core.exceptions import SynchronousOnlyOperation
from django.db import DEFAULT_DB_ALIAS, Error, connections

from postroom._internal.logs import get_logger
from postroom.broker import Broker
from postroom.drivers import implicit_brokers
from postroom.errors import SettingsError
from postroom.policies.route import DEFAULT_BROKER
from postroom.settings import DEFAULT_OUTBOX, PREFIX, Discovery, Settings
from postroom.store import Store

_log = get_logger(__name__)
_INHERITED = {name: text for name, text in os.environ.items() if name.startswith(PREFIX)}
"""The variables when Django started, as opposed to those that a test sets."""


def in_test_run() -> bool:
    """Return whether `setup_test_environment` is in effect, as under pytest-django too."""
    return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")


def environment() -> dict[str, str]:
    """Return the environment, without the inherited variables that would defeat a test's setup."""
    ignored = {f"{PREFIX}STORE", *_overridden()} if in_test_run() else ()
    return {
        name: text
        for name, text in os.environ.items()
        if name not in ignored or text != _INHERITED.get(name)
    }


def isolated(settings: Settings, aliases: Collection[str]) -> Settings:
    """Return the settings with only the outboxes that the current test, if any, may open."""
    if not in_test_run():
        return settings
    outboxes = {
        name: url
        for name, url in settings.outboxes.items()
        if (may_connect(name) if name in aliases else _chosen_by_test("outboxes", name))
    }
    allowed = replace(settings, outboxes=outboxes)
    if settings.discovery.callback and not _chosen_by_test("discovery", "callback"):
        allowed = replace(allowed, discovery=Discovery())
    if DEFAULT_DB_ALIAS in aliases and not (_set_by_test("STORE") or may_connect(DEFAULT_DB_ALIAS)):
        allowed = replace(allowed, store=Settings().store)
    if allowed.has_many_outboxes:
        return allowed
    if allowed.store_is_implicit:
        raise _forbidden(next(iter(aliases)))
    if settings.has_many_outboxes:  # its messages and topics carry its name
        return allowed.for_outbox(settings.outbox_name or DEFAULT_OUTBOX)
    return allowed


def guard_opening(store: Store, alias: str) -> None:
    """Make the store of this alias refuse to open in a test that must not use its database."""
    open_store, database = store.open, connections[alias].settings_dict["NAME"]

    async def open_if_allowed() -> None:
        if in_test_run():
            if not may_connect(alias):
                raise _forbidden(alias)
            if database != connections[alias].settings_dict["NAME"]:
                raise SettingsError(
                    f"this store was created before the test database of {alias!r}, and would "
                    "open the real one: call get_postroom() when it is needed, not at import"
                )
        await open_store()

    setattr(store, "open", open_if_allowed)  # noqa: B010


def guard_broker(project: Callable[[], Settings], broker: Broker, name: str, url: str) -> None:
    """Make a broker of the project's settings refuse to open in a test that has not named it."""
    key = "broker" if name == DEFAULT_BROKER else f"brokers__{name}"
    if not in_test_run() or url.startswith("memory:") or _set_by_test(key.upper()):
        return
    open_broker = broker.open

    async def open_if_allowed() -> None:
        if project().by_broker.get(name) == url and broker not in implicit_brokers:
            named = '"memory:"' if name == DEFAULT_BROKER else f'{{"{name}": "memory:"}}'
            raise SettingsError(
                "this test would exchange messages between its test database and the project's "
                "own broker: name a broker for it, as with override_settings(POSTROOM="
                f'{{**settings.POSTROOM, "{key.partition("__")[0]}": {named}}})'
            )
        await open_broker()

    setattr(broker, "open", open_if_allowed)  # noqa: B010


@cache
def folder_of_test_run() -> str:
    """Return where the default broker's file is, in place of the project's folder."""
    folder = tempfile.mkdtemp(prefix="postroom-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder


def _forbidden(alias: str) -> SettingsError:
    return SettingsError(
        f"this test may not use the database {alias!r}: add it to the `databases` of a "
        "TransactionTestCase, or of the django_db mark"
    )


def may_connect(alias: str) -> bool:
    """Try Django's connection, which test runners block if the test has not declared it."""
    connection = connections[alias]
    was_closed = connection.connection is None
    try:
        connection.ensure_connection()
        connection.cursor().close()
    except AssertionError, RuntimeError:  # from Django and pytest-django
        return False
    except SynchronousOnlyOperation, Error:  # raised after the runner's check
        return True
    if was_closed:
        connection.close()
    return True


def _chosen_by_test(table: str, key: str) -> bool:
    """Return whether the test has set this source of outboxes; warn if it has not."""
    if _set_by_test(f"{table}__{key}".upper()):
        return True
    _log.warning(
        "%s.%s is left out, because Django creates no test database for it: to include it, set it "
        "with override_settings(POSTROOM=...)",
        table,
        key,
    )
    return False


def _set_by_test(name: str) -> bool:
    variable = PREFIX + name
    text = os.environ.get(variable)
    return bool(text and text != _INHERITED.get(variable)) or variable in _overridden()


def _overridden() -> set[str]:
    """Return the variables of the settings that `override_settings` has set."""
    project = django_settings._wrapped  # noqa: SLF001
    # `settings.configure()` also uses a holder, whose defaults are a module.
    while isinstance(project, UserSettingsHolder) and hasattr(
        project.default_settings, "is_overridden"
    ):
        project = project.default_settings
    original = dict(_by_variable(getattr(project, "POSTROOM", {})))
    current = _by_variable(getattr(django_settings, "POSTROOM", {}))
    # By identity: a value that `{**settings.POSTROOM}` has copied is not the test's choice.
    return {name for name, value in current if value is not original.get(name)}


def _by_variable(table: Mapping[str, object], prefix: str = PREFIX) -> Iterator[tuple[str, object]]:
    for key, value in table.items():
        name = prefix + str(key).upper()
        if isinstance(value, Mapping):
            yield from _by_variable(value, f"{name}__")
        else:
            yield name, value
