"""The root command group: its global options, its commands by task, and exit codes for errors."""

import errno
import traceback
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import typer
from typer.core import TyperGroup

from postroom._internal.redact import redacted
from postroom.cli.exit_codes import CommandFailed, Exit, exit_code_for
from postroom.cli.filters import NAME_CONSUMER
from postroom.cli.output import accept_any_character, eprint, is_closed_pipe
from postroom.cli.runtime import GlobalOptions, global_options
from postroom.errors import (
    BrokerUnavailable,
    ConsumerNotFound,
    OperationError,
    PostroomError,
    StoreUnavailable,
)
from postroom.operations.status.doctor import fix_for
from postroom.settings import Settings

_WITH_VALUE = ("--app", "--config", "--outbox")
_FLAGS = ("--debug",)
_TASKS = {
    "Set up": ("init", "schema", "topology", "debezium"),
    "Run": ("run", "dev", "relay", "consume", "trigger"),
    "Inspect": ("status", "find", "show", "console", "monitor", "audit"),
    "Check": ("doctor", "reconcile", "rehearse", "asyncapi", "lab"),
    "Handle failures": ("dead", "held", "retry", "discard", "cancel", "pause", "resume"),
    "Repeat finished messages": ("replay", "reprocess"),
    "Change consumers": ("move", "retire"),
    "Delete data": ("prune", "erase"),
}


class RootGroup(TyperGroup):
    """Takes the global options before and after the command, and prints errors."""

    def __init__(self, **options: Any) -> None:
        """Build the group, with its commands in the order of their tasks."""
        super().__init__(**options)
        for task, names in _TASKS.items():
            for name in filter(self.commands.__contains__, names):
                command: Any = self.commands.pop(name)
                command.rich_help_panel = task
                self.commands[name] = command

    def main(self, *args: Any, **options: Any) -> Any:
        """Run the command line."""
        accept_any_character()
        # Typer would replace a pattern such as `--outbox "*"` with the names of files.
        return super().main(*args, **{**options, "windows_expand_args": False})

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Move the global options to the front, where they are declared."""
        if not args or "--help" in args:
            _hide_flag_types(self)
        for arg in args:
            try:
                arg.encode()
            except UnicodeEncodeError:
                raise typer.BadParameter(f"{redacted(arg)!a} is not valid UTF-8", ctx=ctx) from None
        front, rest = _split_globals(args)
        return super().parse_args(ctx, front + rest)

    def invoke(self, ctx: Any) -> Any:
        """Run the command; on an error, print it with its fix and exit with its code."""
        try:
            return super().invoke(ctx)
        except Exception as error:
            if isinstance(error, _HANDLED_BY_TYPER) or hasattr(error, "exit_code"):
                if isinstance(usage := vars(error).get("message"), str):  # it quotes arguments
                    vars(error)["message"] = redacted(usage)
                raise
            if is_closed_pipe(error):
                raise BrokenPipeError(errno.EPIPE, "the reader has ended") from error
            code, reason, fix = _describe(error, ctx)
            if isinstance(ctx.obj, GlobalOptions) and ctx.obj.debug:
                eprint(redacted("".join(traceback.format_exception(error))))
            if isinstance(error, StoreUnavailable) and getattr(ctx.obj, "outbox", None):
                fix = f"nothing was changed; check the URL of outbox {ctx.obj.outbox}"
            if isinstance(error, CommandFailed):
                for note in getattr(error, "__notes__", ()):
                    eprint(f"warning: {redacted(note)}")
            eprint(f"error: {redacted(reason)}", "bold red")
            if fix:
                eprint(f"  -> {redacted(fix)}")
            ctx.exit(int(code))


_HANDLED_BY_TYPER = (typer.Abort, BrokenPipeError)


def _settings_in(context: Any, error: Exception) -> Settings | None:
    """Return the settings whose URL an outage concerns."""
    if isinstance(error, StoreUnavailable | BrokerUnavailable):
        with suppress(Exception):  # loading them may be what has failed
            return global_options(context).settings()
    return None


def _describe(error: Exception, context: Any) -> tuple[Exit, str, str]:
    match error:
        case CommandFailed():
            return error.code, error.reason, error.fix
        case ConsumerNotFound():
            return Exit.NOT_FOUND, error.problem, f"{NAME_CONSUMER}; {error.fix}"
        case OperationError():
            return exit_code_for(error), error.problem, error.fix
        case PostroomError():
            return exit_code_for(error), error.reason, fix_for(error, _settings_in(context, error))
        case OSError():
            return Exit.BUG, f"{type(error).__name__}: {error}", "--debug shows the traceback"
        case _:
            reason = f"{type(error).__name__}: {error}"
            return Exit.BUG, reason, "this should not happen; --debug shows the traceback"


def command_of(args: Sequence[str]) -> str | None:
    """Return the first argument that does not belong to a global option."""
    _, rest = _split_globals(args)
    return rest[0] if rest else None


def _split_globals(args: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the global options with their values, and the other arguments."""
    front: list[str] = []
    rest: list[str] = []
    remaining = iter(args)
    for arg in remaining:
        if arg == "--":
            return front, [*rest, arg, *remaining]
        if arg in _FLAGS or arg.startswith(tuple(f"{name}=" for name in _WITH_VALUE)):
            front.append(arg)
        elif arg in _WITH_VALUE:
            front += [arg, *[value for value in [next(remaining, None)] if value is not None]]
        else:
            rest.append(arg)
    return front, rest


def _hide_flag_types(command: Any) -> None:
    """Typer shows `<bool>` after a flag, although a flag takes no value."""
    for parameter in command.get_params(command.context_class(command)):
        if parameter.param_type_name == "option" and parameter.is_flag:
            parameter.metavar = ""
    for subcommand in getattr(command, "commands", {}).values():
        _hide_flag_types(subcommand)
