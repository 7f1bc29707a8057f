"""Choose the event loop of `postroom run`, `consume` and `relay`.

`auto` takes an installed uvloop, unless the application's module has set a loop policy or has
imported nest_asyncio, gevent or eventlet.
"""

import asyncio
import sys
import warnings
from enum import StrEnum

from postroom.cli.exit_codes import InvalidUsage
from postroom.process.loops import LoopFactory, for_handlers


class Loop(StrEnum):
    """The values of `--loop`."""

    AUTO = "auto"
    ASYNCIO = "asyncio"
    UVLOOP = "uvloop"


def loop_factory(choice: Loop) -> LoopFactory | None:
    """Return what creates the loop; None for `asyncio.run`. Call it after importing the app."""
    if choice is Loop.ASYNCIO or (choice is Loop.AUTO and _application_has_chosen()):
        return None
    try:
        import uvloop  # noqa: PLC0415 - not available on every platform
    except ImportError as error:
        if choice is Loop.AUTO:
            return for_handlers()
        if sys.platform == "win32":
            raise InvalidUsage("uvloop does not run on Windows", fix="leave out --loop") from error
        fix = "pip install uvloop, or leave out --loop"
        raise InvalidUsage("uvloop is not installed", fix=fix) from error
    factory: LoopFactory = uvloop.new_event_loop
    return factory


def _application_has_chosen() -> bool:
    """Whether the application has set a loop policy, or uses a library that patches asyncio.

    Those libraries cannot patch uvloop, and fail only once handlers run. A wrong guess here costs
    only speed, whereas an option would be missed, and asyncio as the default would slow everyone.
    """
    if not {"nest_asyncio", "nest_asyncio2", "gevent", "eventlet"}.isdisjoint(sys.modules):
        return True
    with warnings.catch_warnings(action="ignore"):  # policies are deprecated since Python 3.14
        policy = getattr(asyncio, "get_event_loop_policy", None)
        return policy is not None and not type(policy()).__module__.startswith("asyncio.")
