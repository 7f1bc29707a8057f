"""Build the commands that the output suggests, so that a shell runs them as they are printed."""

import re
from collections.abc import Iterable, Mapping

import typer

from postroom._internal import shell
from postroom.checks.finding import POSTROOM, Program
from postroom.cli.runtime import APP_IS_NAMED, GlobalOptions, global_options
from postroom.operations import Repair
from postroom.policies.route import DEFAULT_BROKER

_ELSEWHERE = " in an empty folder"
_UNQUOTED_COMMAND = re.compile(r"(?:^|(?<=: ))postroom (?!--app )([^;]+)")
_CHANGES = {"replay_dead", "retry_waiting", "release", "cancel"}
_COMMANDS = {
    "replay_dead": ("dead", "replay"),
    "retry_waiting": ("retry",),
    "release": ("held", "release"),
    "cancel": ("cancel",),
    "run_relay": ("relay",),
    "run_consumer": ("consume",),
    "status": ("status",),
}


def program_of(context: typer.Context) -> Program:
    """Return how this run's suggestions start; it never imports the application."""
    options = context.ensure_object(GlobalOptions)
    has_application = options.app is not None or context.meta.get(APP_IS_NAMED)
    if options.given is not None or not has_application:
        return POSTROOM
    return Program(options.program, has_application=True)


def for_program(hint: str, program: Program) -> str:
    """Adapt the commands between backticks; unlike a finding, a driver's error is only text."""
    parts = hint.split("`")
    for index in range(1, len(parts) - 1):
        name, _, arguments = parts[index].partition(" ")
        runs_elsewhere = arguments.startswith("--app ") or parts[index + 1].startswith(_ELSEWHERE)
        if name == "postroom" and arguments and not runs_elsewhere:
            parts[index] = program.line(arguments.split(" "))
    return "`".join(parts)


def fix_for_program(fix: str, program: Program) -> str:
    """Adapt a finding's fix, which may also be a command, or have one after a colon."""
    fix = _UNQUOTED_COMMAND.sub(lambda match: program.line(match[1].split(" ")), fix)
    return for_program(fix, program)


def command_line(
    context: typer.Context,
    command: Iterable[str],
    arguments: Iterable[str] = (),
    options: Iterable[tuple[str, str | None]] = (),
    *,
    same_outbox: bool = True,
) -> str:
    """Return the command with this run's settings file and outbox, and the options with a value."""
    chosen, arguments = global_options(context), list(arguments)
    config = None if chosen.config is None else str(chosen.config)
    words = _option("--config", config)
    outbox = "*" if chosen.all_outboxes else chosen.outbox
    words += [*_option("--outbox", outbox if same_outbox else None), *command]
    words += [word for name, value in options for word in _option(name, value)]
    words += ["--"] if any(one.startswith("-") for one in arguments) else []
    return f"{chosen.program} {shell.join([*words, *arguments])}"


def repair_line(context: typer.Context, repair: Repair, paths: Mapping[str, str]) -> str:
    """Return the command for a repair; `paths` has MODULE:CONSUMER by the consumer's name."""
    command, group = _COMMANDS[repair.action], repair.consumer
    if repair.action == "run_consumer":
        return command_line(context, command, [paths.get(group or "", "MODULE:CONSUMER")])
    if repair.broker not in {None, DEFAULT_BROKER}:
        group = f"{repair.broker}:{group}"
    ids = [] if repair.message_id is None else [repair.message_id]
    options = [("--from", group), ("--route", repair.route)]
    if repair.action in _CHANGES and (path := paths.get(repair.database_of or "")):
        # Unlike a URL, this needs no password.
        return command_line(context, command, ids, [*options, ("--consumer", path)])
    line = command_line(context, command, ids, options, same_outbox=repair.database_of is None)
    if repair.database_of is None:
        return line
    return shell.with_variable("POSTROOM_STORE", repair.store or "URL", line)


def _option(name: str, value: str | None) -> list[str]:
    if value is None:
        return []
    return [f"{name}={value}"] if value.startswith("-") else [name, value]
