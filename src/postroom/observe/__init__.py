"""Built-in observers: logs and health checks."""

from postroom._internal.lazy import lazy_exports

__getattr__, __dir__, __all__ = lazy_exports(__name__, __file__)
