"""The in-memory store, for tests without a database and as a reference implementation.

`store.py` implements the operations, `leases.py` lane ownership, `tables.py` key ordering,
`transaction.py` the caller's transaction, and `locks.py` locking and commit notification.
"""

from postroom.stores.memory.store import MemoryStore
from postroom.stores.memory.transaction import MemoryTransaction

__all__ = ["MemoryStore", "MemoryTransaction"]
