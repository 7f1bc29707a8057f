"""SQLAlchemy's connections and sessions. Importing this package does not import SQLAlchemy."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports

if TYPE_CHECKING:
    from postroom.connections.sqlalchemy.client import begin_immediately
else:
    __getattr__, __dir__ = lazy_exports(__name__, {"begin_immediately": "client"})

__all__ = ["begin_immediately"]
