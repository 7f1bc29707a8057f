"""The `asyncapi` command: describe what the application sends and receives."""

import sys
from contextlib import redirect_stdout
from typing import Annotated

import typer

from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.loader import Consumers, add_working_directory
from postroom.cli.output import eprint
from postroom.cli.runtime import chosen_consumers, examples, global_options
from postroom.errors import SettingsError
from postroom.outboxes.outboxes import sample_of
from postroom.policies.route import Routes

app = typer.Typer()


@app.command(epilog=examples("postroom asyncapi --title Shop > asyncapi.json"))
def asyncapi(
    context: typer.Context,
    arguments: Consumers = None,
    *,
    title: Annotated[str, typer.Option("--title", help="The document's title.")] = "Application",
    api_version: Annotated[str, typer.Option("--api-version", help="Its version.")] = "1",
) -> None:
    """Print an AsyncAPI 3 document of the messages in `sends`, and of those that are handled.

    It has channels, keys, revisions, schemas and generated examples. It needs no server, and is the
    same for the same code, so commit it. `rehearse --against` checks a consumer against it.
    """
    from postroom.operations.contracts.document import Document  # noqa: PLC0415 - only used here

    add_working_directory()
    with redirect_stdout(sys.stderr):  # the application's modules and validators may print
        settings = global_options(context).settings()
        routes = Routes(settings.routes)
        consumers = [
            sample_of(each).within(routes) for each in chosen_consumers(context, arguments)
        ]
        try:
            document = Document(settings, consumers)
        except SettingsError as error:
            raise InvalidUsage(error.reason) from error
    for warning in document.warnings:
        eprint(f"warning: {warning}")
    sys.stdout.write(document.text(title, api_version))
