"""Package attributes that are imported on first use."""

import logging  # noqa: F401 - see `register_at_fork` below
import os
import re
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec

import lazy_loader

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
    package: str, file: str
) -> tuple[Callable[[str], object], Callable[[], list[str]], list[str]]:
    """Return a package's `__getattr__`, `__dir__` and `__all__`.

    The `__init__.pyi` beside `file` lists the names, for lazy-loader and for type checkers.
    """
    load, list_names, names = lazy_loader.attach_stub(package, file)

    def get(name: str) -> object:
        with delaying_forks():
            # Programs use submodules such as `postroom.events` after only `import postroom`.
            if (
                name not in names
                and re.fullmatch(r"[a-z]\w*", name)
                and find_spec(f"{package}.{name}")
            ):
                return import_module(f"{package}.{name}")
            value = load(name)
        # lazy-loader caches the value, which would keep a test's mock after its patch.
        vars(sys.modules[package]).pop(name, None)
        return value

    return get, list_names, names
