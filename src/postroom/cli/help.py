"""Arrange the help: commands by task, plain placeholders, and no former spellings."""

from copy import copy
from typing import Any

_TASKS = {
    "Set up": ("init", "schema", "topology", "debezium"),
    "Run": ("run", "dev", "relay", "consume", "trigger"),
    "Inspect": ("status", "find", "show", "console", "monitor", "audit"),
    "Check": ("doctor", "reconcile", "rehearse", "lab"),
    "Handle failures": ("dead", "held", "retry", "discard", "cancel", "pause", "resume"),
    "Repeat finished messages": ("replay", "reprocess"),
    "Delete data": ("prune", "erase"),
}
_FORMER_NAMES = {
    "run": {"--listen": "--health"},
    "relay": {"--listen": "--health"},
    "consume": {"--listen": "--health"},
    "monitor": {"--listen": "--health"},
    "replay": {"--allow-duplicates": "--force"},  # also `dead replay`
    "prune": {"--allow-duplicates": "--force"},
    "debezium": {"--allow-loss": "--force"},
}
"""By command and option, the name that it had in 0.3."""


def arrange_help(root: Any) -> None:
    """Put the commands in the order of their tasks, and tidy their parameters."""
    for task, names in _TASKS.items():
        for name in names:
            command = root.commands.pop(name)
            command.rich_help_panel = task
            root.commands[name] = command
    _tidy_command(root)


def _tidy_command(command: Any) -> None:
    _set_placeholders(command)
    _add_former_names(command)
    for subcommand in getattr(command, "commands", {}).values():
        _tidy_command(subcommand)


def _add_former_names(command: Any) -> None:
    """Typer shows all names of an option, so a hidden copy sets the same parameter."""
    options = {option.opts[0]: option for option in command.params}
    for name, former_name in _FORMER_NAMES.get(command.name, {}).items():
        former = copy(options[name])
        former.opts = [former_name]
        former.hidden = True
        command.params.append(former)


def _set_placeholders(command: Any) -> None:
    """Show placeholders such as `--key KEY`; newer Typer shows Python types and adds brackets."""
    for parameter in command.get_params(command.context_class(command)):
        if parameter.param_type_name == "argument":
            _tidy_argument(parameter)
        elif parameter.is_flag:
            parameter.metavar = ""
        elif parameter.metavar is None and hasattr(parameter, "type_descriptor"):
            choices = getattr(parameter.type_descriptor, "choices", None) or ()
            listed = "|".join(str(getattr(choice, "value", choice)) for choice in choices)
            parameter.metavar = listed or parameter.opts[0].lstrip("-").upper()


def _tidy_argument(argument: Any) -> None:
    name = argument.metavar = argument.metavar or argument.name.upper()
    usage = (name if argument.required else f"[{name}]") + ("" if argument.nargs == 1 else "...")
    argument.get_usage_pieces = lambda *_, **__: [] if argument.hidden else [usage]
    argument.display_type_rich = lambda *_, **__: None
