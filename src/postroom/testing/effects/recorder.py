"""What is recorded of an effect, and how it is traced to the user's line."""

import gc
import inspect
import sys
import sysconfig
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import wraps
from importlib.util import find_spec
from pkgutil import resolve_name
from types import FrameType
from typing import Any, Literal
from unittest.mock import patch

from postroom.errors import SettingsError

Kind = Literal["e-mail", "http", "task", "message", "write", "commit", "hook"]
_IMMUTABLE_TYPE = 1 << 8
"""The flag `Py_TPFLAGS_IMMUTABLETYPE`."""
_LIBRARY_PATHS = ("site-packages", "dist-packages", sysconfig.get_path("stdlib"))


@dataclass(eq=False, slots=True)
class Transaction:
    """A transaction of a connection or a session, or an atomic block."""

    location: str | None
    is_open: bool = True
    wrote: bool = False
    committed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """Where the current thread or task is; the tasks that it starts inherit this."""

    transactions: tuple[Transaction, ...] = ()
    hook: str | None = None
    """The line that registered the running `on_commit` hook."""
    is_durable: bool = False
    """Postroom has stored this work, and retries it."""
    in_client: bool = False
    """The effect is recorded already, so the lower layers of its client are not."""
    in_eager_task: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Effect:
    """One call or statement."""

    kind: Kind
    description: str
    location: str | None
    scope: Scope
    transactions: tuple[Transaction, ...]
    """Those that were open; for a write, only those of its connection."""
    after_commit: bool
    key: str | None = None
    """A repeat with the same description and key changes nothing."""
    is_pending: Callable[[], bool] | None = None
    """Only for the registration of a hook: whether it has neither run nor been rolled back."""


current_scope = ContextVar("postroom_effect_scope", default=Scope())  # noqa: B039 - frozen
recordings: dict[int, list[Effect]] = {}


@contextmanager
def scoped(scope: Scope) -> Iterator[None]:
    """Make the scope current during the block."""
    token = current_scope.set(scope)
    try:
        yield
    finally:
        current_scope.reset(token)


def open_transactions() -> tuple[Transaction, ...]:
    """Return the open transactions that the current thread or task has used."""
    return tuple(used for used in current_scope.get().transactions if used.is_open)


def record(kind: Kind, description: str, **fields: Any) -> None:
    """Add an effect to the active recordings."""
    scope, transactions = current_scope.get(), open_transactions()
    effect = Effect(
        kind=kind,
        description=description,
        location=user_line() or scope.hook,
        scope=scope,
        transactions=transactions,
        after_commit=any(transaction.committed for transaction in transactions),
    )
    for effects in list(recordings.values()):
        effects.append(replace(effect, **fields))


def frames() -> Iterator[tuple[str, FrameType]]:
    """Yield the callers in this task with their modules, also across SQLAlchemy's greenlets."""
    frame, module = inspect.currentframe(), sys.modules.get("greenlet")
    greenlet = module.getcurrent() if module else None
    while frame and (name := frame.f_globals.get("__name__", "")) != "asyncio.events":
        yield name, frame
        frame = frame.f_back
        if frame is None and greenlet is not None and (greenlet := greenlet.parent) is not None:
            frame = greenlet.gr_frame


def called_from(*modules: str) -> bool:
    """Return whether a caller is in one of these modules or packages."""
    return any(name.startswith(modules) for name, _ in frames())


def user_line() -> str | None:
    """Return the innermost `file:line` outside libraries, within the running hook if any."""
    for module, frame in frames():
        path = frame.f_code.co_filename
        if module.startswith("postroom."):
            if frame.f_code.co_name == "run_hook":
                break
        elif not path.startswith("<") and not any(part in path for part in _LIBRARY_PATHS):
            return f"{path}:{frame.f_lineno}"
    return None


def is_installed(package: str) -> bool:
    """Return whether the package can be imported, and is not replaced by a mock."""
    try:
        return find_spec(package) is not None
    except ValueError:  # no spec: kombu replaces its own module, but keeps the file
        return hasattr(sys.modules[package], "__file__")


def surround(
    undo: ExitStack, method: str, block: Callable[..., AbstractContextManager[object]]
) -> None:
    """Run each call of `module:Class.method` in `block(*its arguments)`, if it is installed."""
    if not is_installed(method.replace(":", ".").partition(".")[0]):
        return
    path, _, name = method.rpartition(".")
    try:
        with warnings.catch_warnings(action="ignore"):  # the user may never import this client
            owner = resolve_name(path)
    except ImportError, AttributeError:
        return  # another version, a missing extra, or the user's own module of that name
    if not isinstance(owner, type) or not hasattr(owner, name):
        return  # the test has replaced the class
    original = inspect.getattr_static(owner, name)

    def bound(instance: object) -> Any:
        # A mock in place of the method expects no `self`.
        return original.__get__(instance, owner) if hasattr(original, "__get__") else original

    def call(instance: object, /, *args: Any, **kwargs: Any) -> Any:
        with block(instance, *args, **kwargs):
            return bound(instance)(*args, **kwargs)

    async def call_async(instance: object, /, *args: Any, **kwargs: Any) -> Any:
        with block(instance, *args, **kwargs):
            return await bound(instance)(*args, **kwargs)

    wrapper = call_async if inspect.iscoroutinefunction(original) else call
    if owner.__flags__ & _IMMUTABLE_TYPE:
        _set_on_c_class(owner, name, wraps(original)(wrapper))
        undo.callback(_set_on_c_class, owner, name, original)
    else:
        undo.enter_context(patch.object(owner, name, wraps(original)(wrapper)))


def _set_on_c_class(owner: type, name: str, method: object) -> None:
    """Such a class refuses `setattr`, and a subclass would miss the clients that already exist."""
    import ctypes  # noqa: PLC0415 - missing in some builds of Python

    (attributes,) = gc.get_referents(vars(owner))
    clear_method_cache = ctypes.PYFUNCTYPE(None, ctypes.py_object)(
        ("PyType_Modified", ctypes.pythonapi)
    )
    replaced = attributes[name]  # the cache points to it without owning a reference
    attributes[name] = method
    clear_method_cache(owner)
    del replaced


def allow_list(allow: Iterable[str]) -> list[str]:
    """Return the texts as a list; refuse those that would allow everything."""
    texts = list(allow) if isinstance(allow, Iterable) and not isinstance(allow, str) else [""]
    if not all(isinstance(text, str) and text.strip() for text in texts):
        raise SettingsError('allow takes a list of texts from the report, such as ["shop.ship"]')
    return texts
