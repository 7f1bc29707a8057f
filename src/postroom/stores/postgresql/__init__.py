"""The store for PostgreSQL 15 and newer, in the application's own database."""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from postroom.stores.postgresql.database import Patience
    from postroom.stores.postgresql.store import PostgresqlStore

__all__ = ["Patience", "PostgresqlStore"]

_MODULES = {"Patience": "database", "PostgresqlStore": "store"}


def __getattr__(name: str) -> object:
    """Import on first use, so that the migrations can be read without asyncpg."""
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
