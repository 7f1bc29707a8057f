"""Package attributes that are imported on first use."""

import logging  # noqa: F401 - see `register_at_fork` below
import os
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec

_FORK_TIMEOUT = 10.0
_importers: list[int] = []
"""The threads that are in `delaying_forks`."""
_changed = threading.Condition()


@contextmanager
def delaying_forks() -> Iterator[None]:
    """Wrap a late import: a child would wait for ever for another thread's import lock."""
    thread = threading.get_ident()
    with _changed:
        _importers.append(thread)
    try:
        yield
    finally:
        with _changed:
            _importers.remove(thread)
            _changed.notify_all()


def _wait_for_imports() -> None:
    _changed.acquire()
    _changed.wait_for(lambda: set(_importers) <= {threading.get_ident()}, _FORK_TIMEOUT)


if hasattr(os, "register_at_fork"):
    # `before` hooks run in reverse order. This one must run before that of `logging`, which takes
    # a lock that the awaited imports need.
    os.register_at_fork(
        before=_wait_for_imports, after_in_parent=_changed.release, after_in_child=_changed.release
    )


def lazy_exports(
    package: str, modules: Mapping[str, str]
) -> tuple[Callable[[str], object], Callable[[], list[str]]]:
    """Return a package's `__getattr__` and `__dir__`; `modules` has the submodule of each name.

    Import the same names under `TYPE_CHECKING`, and call this in its `else`: type checkers accept
    any name from a module in which they see a `__getattr__`.
    """
    names = vars(sys.modules[package])

    def get(name: str) -> object:
        if name in modules:
            with delaying_forks():  # not cached, which would keep a test's mock after its patch
                return getattr(import_module(f"{package}.{modules[name]}"), name)
        # Programs use submodules such as `postroom.events` after only `import postroom`.
        if name.isidentifier() and name[0] != "_" and find_spec(f"{package}.{name}"):
            return import_module(f"{package}.{name}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return get, lambda: sorted({*names, *modules})
