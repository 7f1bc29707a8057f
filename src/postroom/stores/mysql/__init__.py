"""The store for MySQL 8 and MariaDB 10.6 or newer, in the application's own database."""

from postroom._internal.lazy import lazy_exports

# Imported on first use, so that the migrations can be read without asyncmy.
__getattr__, __dir__, __all__ = lazy_exports(__name__, __file__)
