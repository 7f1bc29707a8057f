"""The one pipeline of all changes: `select`, `guard`, `execute` and `track`.

`change` takes a selection through it, and `exact` a token. `pacing` executes a replay slowly.
"""

from postroom.operations.changes.change import Change
from postroom.operations.changes.model import ChangeResult

__all__ = ["Change", "ChangeResult"]
