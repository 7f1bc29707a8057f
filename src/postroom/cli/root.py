"""The root of the `postroom` command, with the options of all commands."""

from dataclasses import replace
from importlib.metadata import version
from pathlib import Path
from typing import Annotated

import typer

from postroom._internal import shell
from postroom.cli.exit_codes import MEANINGS, InvalidUsage
from postroom.cli.group import RootGroup
from postroom.cli.output import rewording, suggesting_outbox
from postroom.cli.reaper import become_reaper_if_init
from postroom.cli.runtime import GlobalOptions, examples
from postroom.cli.suggestions import for_program, program_of

_EPILOG = "\n".join(
    [
        examples(
            "postroom init && postroom relay",
            "postroom status --json",
            "postroom --config shop.toml dead list --since 2h",
            "postroom --outbox acme held list",
        ),
        "",
        "Exit codes:",
        *(f"  {int(code):2}  {meaning}" for code, meaning in MEANINGS.items()),
    ]
)


def root_app() -> typer.Typer:
    """Return the command line without any commands."""
    app = typer.Typer(
        cls=RootGroup,
        no_args_is_help=True,
        rich_markup_mode="rich",
        pretty_exceptions_enable=False,
        epilog=_EPILOG,
        help="A transactional outbox and inbox: committed messages are sent and take effect once.",
    )
    app.callback()(options)
    return app


def _print_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"postroom {version('postroom')}")
        raise typer.Exit


def options(
    context: typer.Context,
    *,
    app_path: Annotated[
        str | None,
        typer.Option(
            "--app",
            metavar="MODULE:NAME",
            help="Your Postroom object; default: POSTROOM_APP or pyproject.toml.",
        ),
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option(
            "--config",
            metavar="FILE",
            help="Settings file; default: POSTROOM_CONFIG or ./postroom.toml.",
        ),
    ] = None,
    outbox: Annotated[
        str | None,
        typer.Option("--outbox", metavar="NAME", help="Work on one of many outboxes; '*' for all."),
    ] = None,
    debug: Annotated[bool, typer.Option("--debug", help="Show the traceback of an error.")] = False,
    show_version: Annotated[  # noqa: ARG001 - its callback acts
        bool,
        typer.Option("--version", help="Show the version.", is_eager=True, callback=_print_version),
    ] = False,
) -> None:
    """Take the options of all commands, before or after the command's name."""
    become_reaper_if_init(context.invoked_subcommand)
    name = None if outbox == "*" else outbox
    base = context.find_object(GlobalOptions) or GlobalOptions()
    if base.app is not None and (app_path or config):
        raise InvalidUsage(f"`{base.program}` takes no --app or --config after it")
    if app_path is not None:
        base = replace(base, program=f"{base.program} --app {shell.quote(app_path)}")
    if base.given is None:  # Django has its own rewording
        context.with_resource(rewording(lambda hint: for_program(hint, program_of(context))))
    context.obj = replace(
        base,
        app_path=app_path,
        config=config,
        outbox=name,
        all_outboxes=outbox == "*",
        debug=debug,
    )
    context.with_resource(suggesting_outbox(name))
