"""The store for PostgreSQL 15 and newer, in the application's own database."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports

if TYPE_CHECKING:
    from postroom.stores.postgresql.database import Patience
    from postroom.stores.postgresql.store import PostgresqlStore
else:
    # Imported on first use, so that the migrations can be read without asyncpg.
    __getattr__, __dir__ = lazy_exports(
        __name__, {"Patience": "database", "PostgresqlStore": "store"}
    )

__all__ = ["Patience", "PostgresqlStore"]
