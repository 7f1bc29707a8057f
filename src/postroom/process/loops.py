"""Choose between Windows' two event loops.

Only its default, the proactor loop, starts subprocesses. Only the selector loop runs async psycopg,
and the TLS of asyncmy and aiomysql.
"""

import asyncio
import sys
from collections.abc import Callable

LoopFactory = Callable[[], asyncio.AbstractEventLoop]

_NEED_SELECTOR = frozenset({"psycopg", "asyncmy", "aiomysql", "pymysql", "MySQLdb"})
"""With any MySQL client, the store imports asyncmy later."""
_SIGNAL_INTERVAL = 0.1


def for_databases() -> LoopFactory | None:
    """Return what creates a loop for any database client; None if the default will do."""
    return _selector_loop if sys.platform == "win32" else None


def for_handlers() -> LoopFactory | None:
    """Return what creates a loop for the clients that the application has imported."""
    return None if _NEED_SELECTOR.isdisjoint(sys.modules) else for_databases()


def _selector_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.SelectorEventLoop()

    def wake() -> None:  # on Windows, Ctrl-C does not interrupt `select`
        loop.call_later(_SIGNAL_INTERVAL, wake)

    wake()
    return loop
