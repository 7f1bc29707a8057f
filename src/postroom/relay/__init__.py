"""The relay: leases lanes, reads the outbox, publishes to the broker and settles the rows."""

from postroom._internal.lazy import lazy_exports

__getattr__, __dir__, __all__ = lazy_exports(__name__, __file__)
