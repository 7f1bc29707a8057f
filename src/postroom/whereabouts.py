"""Aliases of two optional store protocols, which are defined in `postroom.store`."""

from postroom.store import Local, Located

__all__ = ["Local", "Located"]
