"""Let asyncpg connect if `HOME` belongs to another user, as it does after `setuid`."""

from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any


@cache
def tolerate_unreadable_home() -> None:
    """Make asyncpg treat a home that it cannot enter like a missing one, in the whole process.

    It looks there for optional TLS files, has no option against that, and fails on PermissionError.
    The application's own asyncpg connections have the same problem.
    """
    module: Any = import_module("asyncpg.connect_utils")
    default_path = module._dot_postgresql_path  # noqa: SLF001

    def reachable_path(*arguments: object) -> object:
        return None if _is_home_denied() else default_path(*arguments)

    module._dot_postgresql_path = reachable_path  # noqa: SLF001


def _is_home_denied() -> bool:
    with suppress(OSError, RuntimeError):  # asyncpg handles a missing folder or home
        try:
            (Path.home() / ".postgresql").lstat()
        except PermissionError:
            return True
    return False
