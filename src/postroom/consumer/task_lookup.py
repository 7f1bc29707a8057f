"""Find the task of a call whose type and module are not those of one registered task.

A call has its function's name as its type, and its module in a header. The function may have moved
since, or it may be another function with the same name, in this process or in another service.
"""

import re
import sys
from collections.abc import Iterable
from functools import lru_cache
from importlib.util import find_spec

from postroom.consumer.task_rules import HOOK_SUFFIX, MODULE, TICK, TaskRules
from postroom.errors import printable
from postroom.message import Message

broken_modules: set[str] = set()
"""Modules with tasks that this process has failed to import."""


def find_task(tasks: Iterable[TaskRules], message: Message) -> TaskRules | None:
    """Return None if no task has the call's name, or if it is not certain which one is meant."""
    namesakes = _namesakes(tasks, message)
    module = message.headers.get(MODULE)
    for task in namesakes:
        if module is not None and task.module == module:
            return task
    for task in namesakes:
        if task.message_type == message.type and task.module is None:
            return task  # its name= takes the calls of any module
    if module is not None:
        imported = [task for task in namesakes if _is_same_module(task.module, module)]
        # A type with a module shows that the sender has several such functions.
        may_have_moved = bool(namesakes) and _short_type(message.type) == message.type
        if imported:
            namesakes = imported
        elif not may_have_moved or not _has_moved(module, namesakes[0].short_name):
            return None
    elif TICK in message.headers and len(namesakes) > 1:
        namesakes = [task for task in namesakes if task.schedule is not None]
    return namesakes[0] if len(namesakes) == 1 else None


def explain_unknown(tasks: Iterable[TaskRules], message: Message) -> str:
    """Return the cause and the fix for a call that `find_task` has refused."""
    namesakes = _namesakes(tasks, message)
    if not namesakes:
        return "import its module where the worker's application is, or after a rename set name="
    name = message.type.split(":")[2]
    modules = " and ".join(sorted(task.module or "another module" for task in namesakes))
    origin = printable(message.headers.get(MODULE, "an unknown module"))
    return (
        f"it is a call of {name} in {origin}, and this worker has that name in {modules}; import "
        f'that module in the worker; if the function has moved, give it name="{name}"; if it '
        "belongs to another service, give that service's tasks a consumer of their own"
    )


def is_declared_by(module: str, message_type: str, message: Message) -> bool:
    """Return whether another worker's handler, with this module and type, takes the message."""
    wanted = message.headers.get(MODULE)
    if not module or wanted is None:
        return message_type == message.type
    return _is_same_module(module, wanted) and _short_type(message_type) == _short_type(
        message.type
    )


def _namesakes(tasks: Iterable[TaskRules], message: Message) -> list[TaskRules]:
    is_qualified = MODULE in message.headers
    wanted = _short_type(message.type) if is_qualified else message.type
    return [
        task
        for task in tasks
        if task.message_type == message.type
        or (task.module is not None and _short_type(task.message_type) == wanted)
    ]


def _short_type(message_type: str) -> str:
    """Return the type without the module that precedes a function's name."""
    return re.sub(r"^([^:]*:[^:]*:)[^:]*\.", r"\1", message_type)


def _is_same_module(first: str | None, second: str) -> bool:
    """A script, or another entry of `sys.path`, gives a module a shorter name."""
    if first is None:
        return False
    return f".{first}".endswith(f".{second}") or f".{second}".endswith(f".{first}")


@lru_cache(maxsize=1024)
def _has_moved(module: str, name: str) -> bool:
    """Return whether the module is, or was, part of this application, and lacks the function."""
    package = module.rpartition(".")[0]
    if package and package not in sys.modules:  # `find_spec` would import it
        return False
    try:
        spec = find_spec(module)
        if spec is None:
            return bool(package)
        get_source = getattr(spec.loader, "get_source", None)  # optional for a loader
        source = None if get_source is None else get_source(module)
    except (ImportError, ValueError, AttributeError):
        return False
    definition = rf"\bdef {re.escape(name.removesuffix(HOOK_SUFFIX))}\b"
    return source is not None and re.search(definition, source) is None
