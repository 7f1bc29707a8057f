"""The store for PostgreSQL 15 and newer, in the application's own database."""

from postroom._internal.lazy import lazy_exports

# Imported on first use, so that the migrations can be read without asyncpg.
__getattr__, __dir__, __all__ = lazy_exports(__name__, __file__)
