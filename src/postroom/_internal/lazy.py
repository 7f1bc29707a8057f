"""Package attributes that are imported on first use."""

import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.util import find_spec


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
            names[name] = getattr(import_module(f"{package}.{modules[name]}"), name)
            return names[name]
        # Programs use submodules such as `postroom.events` after only `import postroom`.
        if name.isidentifier() and name[0] != "_" and find_spec(f"{package}.{name}"):
            return import_module(f"{package}.{name}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return get, lambda: sorted({*names, *modules})
