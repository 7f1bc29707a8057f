"""Construct frozen dataclass instances quickly, for code that creates one per message."""

from collections.abc import Callable
from dataclasses import fields
from typing import Any


def draft_of(cls: type[Any]) -> Callable[[], Any]:
    """Return a factory of mutable drafts, which are filled in and then converted to `cls`.

        order = _draft()
        order.number = 42
        order.__class__ = Order

    A frozen class's constructor sets each field through a call, which takes five times as long. A
    draft has no defaults: a field that was not set is missing.
    """
    # Assigning `__class__` requires identical slots.
    return type(f"{cls.__name__}Draft", (), {"__slots__": [field.name for field in fields(cls)]})
