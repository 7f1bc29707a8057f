"""The steps of a change of messages: `select`, `guard`, `execute` and `track`.

`change` takes a selection through the steps, and `exact` a token.
`pacing` executes a replay slowly.
"""

from postroom.operations.changes.change import Change
from postroom.operations.changes.model import ChangeResult

__all__ = ["Change", "ChangeResult"]
