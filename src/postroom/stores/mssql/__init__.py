"""The store for SQL Server. Experimental: not yet run against a server."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom.stores.polling.server import Timeouts

if TYPE_CHECKING:
    from postroom.stores.mssql.store import MssqlStore
else:
    # Imported on first use, so that the statements can be built without pymssql.
    __getattr__, __dir__ = lazy_exports(__name__, {"MssqlStore": "store"})

__all__ = ["MssqlStore", "Timeouts"]
