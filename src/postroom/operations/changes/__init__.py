"""The one pipeline of all changes: `select`, `guard`, `execute` and `track`.

`pipeline` runs the steps for `change`, `prune` and `erase`; `exact` takes a token through them.
`pacing` executes a replay slowly.
"""

from postroom.operations.changes.change import Change
from postroom.operations.changes.model import ChangeResult

__all__ = ["Change", "ChangeResult"]
