"""Import the application, consumer or function that a `MODULE:NAME` argument names."""

import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Annotated, Any

import typer

from postroom._internal.user_input import suggestion
from postroom.cli.exit_codes import CommandFailed, InvalidUsage
from postroom.operations.members import AnyApp, AnyConsumer

IMPORT_CONSUMERS = "import their modules in the module that --app names"
_CONSUMER_FORM = "give MODULE:CONSUMER as in an import: shop.shipping:consumer for shop/shipping.py"
_DEFINE_APP = "define one in the module: app = Postroom.from_engine(engine, broker=URL)"
_OTHER_APPS = dict.fromkeys(("Flask", "FlaskPostroom"), "with Flask, run `flask postroom`")

Consumers = Annotated[
    list[str] | None,
    typer.Argument(metavar="MODULE:CONSUMER", help="Also inspect these consumers."),
]


def load_application(path: str) -> AnyApp:
    """Import `MODULE:NAME`, or the only application in `MODULE`."""
    module_name, _, name = path.partition(":")
    fix = "give --app MODULE:NAME as in an import: shop.main:app for `app` in shop/main.py"
    if not all(part.isidentifier() for part in module_name.split(".")):
        raise InvalidUsage(f"{path!r} is not MODULE:NAME", fix=fix)
    module = _import(module_name, fix)
    apps = {value: key for key, value in vars(module).items() if isinstance(value, AnyApp)}
    if not name and len(apps) == 1:
        return next(iter(apps))
    target: object = module
    for part in name.split("."):
        target = getattr(target, part, None)
    if isinstance(target, AnyApp):
        return target
    kind = type(target).__name__
    listed = " or ".join(f"--app {module_name}:{key}" for key in apps.values())
    raise InvalidUsage(
        f"{path} names no Postroom" if target is None else f"{path} is a {kind}, not a Postroom",
        fix=f"use {listed}" if apps else _OTHER_APPS.get(kind, _DEFINE_APP),
    )


def load_consumer(path: str, *, suggest_app: bool = False) -> AnyConsumer:
    """Import the module, also searching the working directory, and return its consumer."""
    module_name, colon, names = path.partition(":")
    named = all(part.isidentifier() for part in module_name.split("."))
    if not named or (colon and not all(name.isidentifier() for name in names.split("."))):
        raise _usage_error(f"{path!r} is not MODULE:CONSUMER, such as shop.shipping:consumer")
    module = _import(module_name)
    if not colon:
        raise _usage_error(f"{path!r} names a module but no consumer", module)
    found: object = module
    for name in names.split("."):
        if not hasattr(found, name):
            raise _usage_error(f"module {module_name!r} has no {names!r}", module, names)
        found = getattr(found, name)
    if isinstance(found, AnyApp):
        reason = f"{path} is an application, not a Consumer"
        if suggest_app:
            raise InvalidUsage(reason, fix=f"use --app {path}")
        has_consumer = any(isinstance(value, AnyConsumer) for value in vars(module).values())
        raise _usage_error(reason, module if has_consumer else None)
    if not isinstance(found, AnyConsumer):
        raise _usage_error(f"{path} is a {type(found).__name__}, not a Consumer", module)
    return found


def load_function(path: str) -> Callable[..., Any]:
    """Import the function that `MODULE:FUNCTION` names."""
    module_name, _, name = path.partition(":")
    fix = "give MODULE:FUNCTION as in an import: shop.privacy:redact for shop/privacy.py"
    if not all(part.isidentifier() for part in (*module_name.split("."), name)):
        raise InvalidUsage(f"{path!r} is not MODULE:FUNCTION", fix=fix)
    found: object = getattr(_import(module_name, fix), name, None)
    if not callable(found):
        raise InvalidUsage(f"module {module_name!r} has no function {name!r}")
    return found


def add_working_directory() -> str:
    """Make the modules in the working directory importable, and return its path."""
    here = str(Path.cwd())
    if here not in sys.path:
        sys.path.insert(0, here)
    return here


def _import(name: str, fix: str = _CONSUMER_FORM) -> ModuleType:
    here = add_working_directory()
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        if error.name is None or not (name == error.name or name.startswith(f"{error.name}.")):
            raise _import_failed(name, error) from error
        reason = f"there is no module {error.name!r} in {here} or on the path"
        raise InvalidUsage(reason, fix=fix) from error
    except CommandFailed:
        raise
    except Exception as error:
        raise _import_failed(name, error) from error


def _import_failed(name: str, error: Exception) -> CommandFailed:
    return InvalidUsage(
        f"importing {name!r} failed: {type(error).__name__}: {error}",
        fix="the same command with --debug shows the traceback",
    )


def _usage_error(reason: str, module: ModuleType | None = None, wanted: str = "") -> CommandFailed:
    if module is None:
        fix = _CONSUMER_FORM
    else:
        consumers = [name for name, value in vars(module).items() if isinstance(value, AnyConsumer)]
        fix = "the module has no consumer; define one: consumer = Consumer(...)"
        if consumers:
            names = [f"{module.__name__}:{name}" for name in consumers]
            fix = f"it has {', '.join(names)}"
            if wanted:
                fix = suggestion(f"{module.__name__}:{wanted}", names)
    return InvalidUsage(reason, fix=fix)
