"""`manage.py postroom`: the `postroom` command with Django's settings.

It skips the system checks. Under `call_command`, the `CommandError` has the exit code as its
`returncode`.
"""

import re
from argparse import Namespace
from collections.abc import Sequence
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

from postroom._internal import shell
from postroom.cli.exit_codes import Exit
from postroom.cli.loader import IMPORT_CONSUMERS
from postroom.cli.main import app
from postroom.cli.output import rewording
from postroom.cli.runtime import GlobalOptions
from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.integrations.django.conf import command_settings, consumer_paths, databases
from postroom.integrations.django.declared_tasks import declared_consumers
from postroom.integrations.django.outbox import get_postroom
from postroom.integrations.django.task_consumers import backend_consumers, celery_consumers
from postroom.settings import Settings
from postroom.store import Store
from postroom.stores.sqlite_paths import IN_MEMORY

_WITHOUT_SETTINGS = {"--help", "--version"}
_INIT = re.compile(r"`postroom (?:--outbox (\S+) )?init`")
_TEMPLATE_HINT = "`postroom init` in an empty folder writes a file with every setting"


class _Parser(CommandParser):
    """Takes Django's options, and leaves all other arguments to Postroom."""

    def parse_args(self, args: Any = None, namespace: Any = None) -> Any:
        words = list(args)
        end = words.index("--") if "--" in words else len(words)
        known, rest = self.parse_known_args(words[:end], namespace or Namespace())
        known.args = [*rest, *words[end:]]
        return known


class Command(BaseCommand):
    """Runs any command of Postroom."""

    help = "Runs Postroom's relay and consumers, and inspects and repairs its messages."
    requires_system_checks = ()  # an unrelated error must not stop the tools for an incident
    _program = "python manage.py postroom"
    _from_shell = False

    def create_parser(self, prog_name: str, subcommand: str, **_: Any) -> CommandParser:
        """Return a parser for the options that Django needs."""
        parser = _Parser(
            prog=f"{prog_name} {subcommand}",
            add_help=False,
            allow_abbrev=False,
            called_from_command_line=self._from_shell,
        )
        for option in ("--settings", "--pythonpath", "--verbosity"):
            parser.add_argument(option)
        for flag in ("--traceback", "--no-color", "--force-color", "--skip-checks"):
            parser.add_argument(flag, action="store_true")
        return parser

    def print_help(self, prog_name: str, subcommand: str) -> None:
        """Print Postroom's help, for `manage.py help postroom`."""
        self._program = shell.join([*_launcher(prog_name), subcommand])
        self.handle("--help")

    def run_from_argv(self, argv: list[str]) -> None:
        """Run from a shell; suggested commands then start as this one did."""
        self._from_shell = True
        given = self.create_parser(*argv[:2]).parse_args(argv[2:])
        words = [*_launcher(argv[0]), argv[1]]
        for option in ("settings", "pythonpath"):
            if value := getattr(given, option):
                words += [f"--{option}", value]
        self._program = shell.join(words)
        super().run_from_argv(argv)

    def handle(self, *args: str, **options: Any) -> None:
        """Run the command; under `call_command`, an exit code becomes a CommandError."""
        try:
            settings = _settings() if args and _WITHOUT_SETTINGS.isdisjoint(args) else None
            consumers = _consumers() if settings else ()
        except SettingsError as error:
            raise CommandError(error.reason, returncode=Exit.USAGE) from error
        given = GlobalOptions(
            given=settings,
            given_store=lambda: _shared_store(settings),
            consumers=consumers,
            program=self._program,
        )
        args = ("--debug", *args) if options.get("traceback") else args
        with ExitStack() as stack:
            stack.enter_context(rewording(self._reword))
            if options.get("stdout"):
                stack.enter_context(redirect_stdout(options["stdout"]))
            if options.get("stderr"):
                stack.enter_context(redirect_stderr(options["stderr"]))
            try:
                app(list(args), prog_name=self._program, obj=given)
            except SystemExit as end:
                if not end.code:
                    return
                if self._from_shell or not isinstance(end.code, int):
                    raise
                raise CommandError(
                    f"postroom exited with code {end.code}", returncode=end.code
                ) from None

    def _reword(self, text: str) -> str:
        """Name Django's commands and settings in a hint."""
        launcher, _, own = self._program.partition(" postroom")

        def migrate(found: re.Match[str]) -> str:
            database = f" --database {found[1]}" if found[1] else ""
            return f"`{launcher} migrate{own}{database}`"

        text = text.replace(_TEMPLATE_HINT, "docs/guides/django.md describes the POSTROOM setting")
        text = text.replace(IMPORT_CONSUMERS, 'list them in POSTROOM["consumers"]')
        text = _INIT.sub(migrate, text).replace("`postroom ", f"`{self._program} ")
        text = text.replace("(postroom ", f"({self._program} ")
        return text.replace(" in postroom.toml", " in Django's POSTROOM setting")


def _launcher(script: str) -> Sequence[str]:
    if Path(script).name in {"__main__.py", "python -m django"}:
        return "python", "-m", "django"
    return ("python", script) if script.endswith(".py") else (Path(script).name,)


def _shared_store(settings: Settings | None) -> Store | None:
    """Return the store of the first database, unless the settings name another."""
    postroom = get_postroom(next(iter(databases())))
    return postroom.store if settings and settings.store == postroom.settings.store else None


def _consumers() -> tuple[str | Consumer, ...]:
    declared = declared_consumers()  # first, to notice a consumer `tasks` that callers miss
    return (*consumer_paths(), *celery_consumers(), *backend_consumers(), *declared)


def _settings() -> Settings:
    settings = command_settings()
    if any(url.startswith(IN_MEMORY) for url in settings.by_outbox.values()):
        raise SettingsError(
            "Postroom's commands cannot open an in-memory SQLite database: set a file as NAME in "
            'DATABASES, or in tests as "TEST": {"NAME": ...}'
        )
    return settings
