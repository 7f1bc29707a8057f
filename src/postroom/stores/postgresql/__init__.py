"""The store for PostgreSQL 15 and newer, in the application's own database."""

from postroom.stores.postgresql.database import Patience
from postroom.stores.postgresql.store import PostgresqlStore

__all__ = ["Patience", "PostgresqlStore"]
