"""`FlaskPostroom`: one `Postroom` for each Flask application, and its command."""

import threading
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Literal, Unpack
from weakref import WeakKeyDictionary

import click
from flask import Flask, current_app
from flask.cli import ScriptInfo
from flask_sqlalchemy import SQLAlchemy

from postroom._internal import shell
from postroom._internal.user_input import suggestion
from postroom.app import Postroom, require_unique_names
from postroom.app.wiring import remove_consumers, share_middleware
from postroom.codecs.encoding import PutOptions
from postroom.connections import SqlalchemySession, SyncConnection
from postroom.connections.sqlalchemy.late_puts import note_failure
from postroom.consumer import Consumer
from postroom.consumer.handlers import Middleware
from postroom.consumer.middleware import as_middleware
from postroom.consumer.options import ConsumerArguments
from postroom.drivers import open_store
from postroom.errors import SettingsError
from postroom.integrations.flask.scope import context_per_message, transactions
from postroom.message import Message
from postroom.settings import Settings, SettingsArguments
from postroom.store import Store
from postroom.tasks import DEFAULT_CONSUMER, DeclaresTasks

_OPTIONS = {*SettingsArguments.__annotations__, "store", "store_options", "settings", "observers"}


class FlaskPostroom(DeclaresTasks):
    """Gives each Flask application a `Postroom`, and the command `flask postroom`.

        postroom = FlaskPostroom(db, app)  # or postroom.init_app(app), in a factory
        billing = postroom.consumer("billing")
        postroom.put(db.session, OrderPlaced("42", 990))

    Keys such as `POSTROOM_BROKER` in `app.config` are the arguments of `Postroom.from_engine`.
    """

    def __init__(self, db: SQLAlchemy, app: Flask | None = None) -> None:
        """Use the default engine and the session of `db`."""
        if not isinstance(db, SQLAlchemy):
            raise SettingsError(
                "FlaskPostroom takes the SQLAlchemy object first: FlaskPostroom(db, app)"
            )
        self._db = db
        self._middleware = [as_middleware(partial(context_per_message, db))]
        """Shared by all applications, because it may be declared before any of them."""
        self._declarations: dict[tuple[str, str | None], dict[int, Consumer]] = {}
        """By name and broker, then by the count of applications: a factory repeats them."""
        self._app_count = 0
        self._app_numbers = WeakKeyDictionary[Flask, int]()
        self._lock = threading.Lock()
        if app is not None:
            self.init_app(app)

    def init_app(self, app: Flask) -> None:
        """Set up the application, after `db.init_app(app)`; it does not connect."""
        if "sqlalchemy" not in app.extensions:
            raise SettingsError("call db.init_app(app) before Postroom's init_app(app)")
        options = app.config.get_namespace("POSTROOM_")
        for name in options.keys() - _OPTIONS:
            hint = suggestion(
                f"POSTROOM_{name}".upper(), [f"POSTROOM_{key}".upper() for key in sorted(_OPTIONS)]
            )
            raise SettingsError(f"app.config: POSTROOM_{name.upper()} is unknown; {hint}")
        with app.app_context():
            postroom = app.extensions["postroom"] = Postroom.from_engine(self._db.engine, **options)
        share_middleware(postroom, self._middleware)
        _note_failures(app, self._db)
        with self._lock:
            self._app_count += 1
            self._app_numbers[app] = self._app_count

        @click.command(
            add_help_option=False,
            context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
        )
        @click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
        def command(arguments: tuple[str, ...]) -> None:
            """Run the relay and consumers, and inspect and repair messages."""
            _run_command(self.for_app(app), arguments)

        app.cli.add_command(command, "postroom")

    def for_app(self, app: Flask | None = None) -> Postroom:
        """Return the `Postroom` of this application, by default of the current one."""
        current: Any = current_app
        flask: Flask = app or current._get_current_object()  # noqa: SLF001 - public in Werkzeug
        postroom: Postroom | None = flask.extensions.get("postroom")
        if postroom is None:
            raise SettingsError("this Flask application has no Postroom: call init_app(app)")
        with self._lock:
            added = {consumer.handlers for consumer in postroom.consumers}
            number = self._app_numbers.get(flask, self._app_count)
            for declarations in self._declarations.values():
                consumer = self._declared_for(number, declarations)
                if consumer.handlers in added:
                    continue
                # The factory may have used this application before it declared the consumer again.
                outdated = {declared.handlers for declared in declarations.values()}
                remove_consumers(postroom, outdated)
                # Idle consumers with the same `begin` share its probe.
                begin = flask.extensions.setdefault("postroom.begin", transactions(flask, self._db))
                bound = replace(consumer, begin=begin, store=postroom.store)
                postroom.add_consumer(bound.within(postroom.routes))
        return postroom

    def _declared_for(self, app_number: int, declarations: dict[int, Consumer]) -> Consumer:
        """Return the declaration from that application's call of the factory, or the only one."""
        precedes_init_app = 0 in declarations
        if precedes_init_app and app_number == self._app_count and app_number in declarations:
            require_unique_names(declarations.values())  # the last one would never run
        latest = app_number - 1 if precedes_init_app else app_number
        candidates = [count for count in declarations if count <= latest]
        return declarations[max(candidates, default=min(declarations))]

    @property
    def settings(self) -> Settings:
        """The settings of the current application."""
        return self.for_app().settings

    @property
    def consumers(self) -> Sequence[Consumer]:
        """The consumers of the current application."""
        return self.for_app().consumers

    def consumer(self, name: str, **options: Unpack[ConsumerArguments]) -> Consumer:
        """Add a consumer whose handlers run in an application context, and use `db.session`."""
        if options.keys() & {"begin", "store"}:
            raise SettingsError(f"consumer {name!r} uses `db`: leave out `begin` and `store`")
        # `for_app` replaces both in each application's copy.
        placeholders: dict[str, Any] = {"begin": _needs_flask, "store": open_store("memory:")}
        consumer = Consumer(name, **{**placeholders, **options})
        consumer.handlers.app_middleware = self._middleware
        with self._lock:
            declarations = self._declarations.setdefault((consumer.group, consumer.broker), {})
            if self._app_count in declarations:
                require_unique_names([declarations[self._app_count], consumer])
            declarations[self._app_count] = consumer
        return consumer

    def _task_consumer(self, given: Consumer | None) -> Consumer:
        name = DEFAULT_CONSUMER if given is None else given.name
        with self._lock:
            declared = [
                consumer
                for (group, _), declarations in self._declarations.items()
                for consumer in declarations.values()
                if group == name
            ]
        if given is None:
            return declared[-1] if declared else self.consumer(name, broker=None)
        if given not in declared:
            raise SettingsError(
                f'declare the consumer of a task with postroom.consumer("{name}", broker=None)'
            )
        return given

    def _engine_is_async(self, consumer: Consumer) -> bool:  # noqa: ARG002
        return False

    def _task_store(self) -> Store:
        return self.for_app().store

    def middleware[M: Middleware](self, function: M) -> M:
        """Add a middleware to all consumers; see `Consumer.middleware`."""
        self._middleware.append(as_middleware(function))
        return function

    def begin(self, session: object = None, *, savepoint_commits: Literal[True]) -> Any:
        """Make the block's commits of `db.session` one transaction; see `Postroom.begin`."""
        session = self._db.session if session is None else session
        return self.for_app().begin(session, savepoint_commits=savepoint_commits)

    def put(
        self,
        session: SqlalchemySession | SyncConnection,
        *events: object,
        **options: Unpack[PutOptions],
    ) -> tuple[Message, ...]:
        """Put the events into the transaction of `db.session`; see `Postroom.put`."""
        return self.for_app().put(session, *events, **options)


def _note_failures(app: Any, db: SQLAlchemy) -> None:
    """Flask handles a view's exception before it closes the session, and has no signal for that."""
    handle = app.handle_user_exception

    def handle_user_exception(*arguments: Any) -> Any:
        note_failure(db.session)
        return handle(*arguments)

    app.handle_user_exception = handle_user_exception


def _needs_flask() -> Any:
    raise SettingsError(
        "this consumer needs its Flask application: use `flask postroom run`, or in a test its "
        "copy from postroom.for_app(app).consumers"
    )


def _run_command(postroom: Postroom, arguments: tuple[str, ...]) -> None:
    from postroom.cli.main import app  # noqa: PLC0415 - slow to import in a web process
    from postroom.cli.runtime import GlobalOptions  # noqa: PLC0415

    info = click.get_current_context().find_object(ScriptInfo)
    path = None if info is None else info.app_import_path
    program = shell.join(["flask", *(["--app", path] if path else []), "postroom"])
    app(list(arguments), prog_name=program, obj=GlobalOptions(app=postroom, program=program))
