"""The SQLite store: one file, shared by the processes of one machine."""

from postroom.stores.sqlite.store import SqliteStore

__all__ = ["SqliteStore"]
