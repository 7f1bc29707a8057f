"""Postroom: a transactional outbox and inbox. Committed messages are sent and take effect once."""

from importlib.metadata import version as _version

from postroom._internal.lazy import lazy_exports

__getattr__, __dir__, __all__ = lazy_exports(__name__, __file__)
__version__ = _version("postroom")
