"""The store for MySQL 8 and MariaDB 10.6 or newer, in the application's own database."""

from typing import TYPE_CHECKING

from postroom._internal.lazy import lazy_exports
from postroom.stores.polling.server import Timeouts

if TYPE_CHECKING:
    from postroom.stores.mysql.store import MysqlStore
else:
    # Imported on first use, so that the migrations can be read without asyncmy.
    __getattr__, __dir__ = lazy_exports(__name__, {"MysqlStore": "store"})

__all__ = ["MysqlStore", "Timeouts"]
