"""Find the task of a call whose type and module are not those of one registered task.

A call runs the worker's task that has its name and is from its module, and otherwise waits. The
module does not count if either declaration has `name=`, or for the tick of a periodic task.

- A caller that has both stores its calls under the full names.
  `--type cleanup` selects the calls of both, if the command has `--app` or a worker has recorded
  the tasks.
- A caller that has only one stores the call as `cleanup`. `--type` then needs the short name, and
  the call can overlap a periodic run of the same task.
- Unique and debounced calls are always separate for each module.
"""

import re
from collections.abc import Collection, Iterable

from postroom._internal.printable import printable
from postroom.consumer.task_rules import MODULE, TaskRules
from postroom.message import Message
from postroom.store.tasks import TICK


def find_task(tasks: Collection[TaskRules], message: Message) -> TaskRules | None:
    """Return None if no task has the call's name, or if it is not certain which one is meant."""
    namesakes = _namesakes(tasks, message)
    module = message.headers.get(MODULE)
    for task in tasks:
        is_named_after_module = task.module is None and task.name.rpartition(".")[0] == module
        if is_named_after_module and _short_type(task.message_type) == message.type:
            return task
    for task in namesakes:
        if module is not None and task.module == module:
            return task
    return _find_by_name(namesakes, message)


def _find_by_name(namesakes: list[TaskRules], message: Message) -> TaskRules | None:
    module = message.headers.get(MODULE)
    for task in namesakes:
        if task.message_type == message.type and task.module is None:
            return task  # its name= takes the calls of any module
    imported = [task for task in namesakes if module and _is_same_module(task.module, module)]
    # A type with a module shows that the caller has several such functions.
    is_short = _short_type(message.type) == message.type
    if imported or (module is not None and not (is_short and TICK in message.headers)):
        namesakes = imported
    elif TICK in message.headers and len(namesakes) > 1:
        namesakes = [task for task in namesakes if task.schedule is not None]
    return namesakes[0] if len(namesakes) == 1 else None


def explain_unknown(tasks: Iterable[TaskRules], message: Message) -> str:
    """Return the cause and the fix for a call that `find_task` has refused."""
    namesakes = _namesakes(tasks, message)
    if not namesakes:
        return (
            "import its module where the worker's application is; after a rename, also declare the "
            "function under its former name, with name="
        )
    name = message.type.split(":")[2]
    modules = " and ".join(sorted(task.module or "another module" for task in namesakes))
    origin = printable(message.headers.get(MODULE, "an unknown module"))
    return (
        f"it is a call of {name} in {origin}, and this worker has that name in {modules}; import "
        f'that module in the worker, or give the task that should run it name="{name}"'
    )


def is_declared_by(module: str, message_type: str, message: Message) -> bool:
    """Return whether another worker's handler, with this module and type, takes the message."""
    wanted = message.headers.get(MODULE)
    if not module or wanted is None:
        return message_type == message.type
    if TICK in message.headers and message_type == message.type:
        return True
    has_name = _short_type(message_type) == _short_type(message.type)
    return has_name and _is_same_module(module, wanted)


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
