"""Operator queries and guarded changes, for the command line, consoles and scripts.

Start with `Operations(postroom)`.
"""

from postroom._internal.lazy import lazy_exports

# A worker needs only a few of the modules.
__getattr__, __dir__, __all__ = lazy_exports(__name__, __file__)
