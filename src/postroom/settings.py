"""Settings: one frozen object, read once from `postroom.toml` and the environment."""

import difflib
import logging
import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote, unquote

from postroom._arguments import check_fields
from postroom._clock import check_span
from postroom._document import (
    ADDRESS,
    COUNT,
    FLAG,
    GRACE,
    Named,
    Reader,
    Table,
    Tables,
    dotted_keys,
    duration,
    named_tables,
    parse,
    suggestion,
    table_of,
)
from postroom._redact import redacted
from postroom.errors import SettingsError
from postroom.limits import Limits
from postroom.relay import RelayOptions
from postroom.retry import RetryPolicy
from postroom.route import DEFAULT_BROKER, Route, Routes

__all__ = ["LogOptions", "Retention", "Settings", "duration", "redacted", "suggestion"]

FILE = "postroom.toml"
"""Where settings are looked for when nobody names a file."""
PREFIX = "POSTROOM_"


class _ImplicitUrl(str):
    """Marks the default broker URL. Unlike a flag, the mark is gone when the URL is replaced."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """How long finished things are kept; `postroom prune` goes by it."""

    sent: timedelta = timedelta(days=7)
    """Sent messages."""
    inbox: timedelta = timedelta(days=30)
    """Ids of handled messages: a copy that comes back later than this takes effect again."""
    automatic: bool = False
    """Relays prune by themselves, once an hour."""

    def __post_init__(self) -> None:
        """Refuse an inbox that forgets what the outbox can still replay."""
        check_fields(self)
        check_span("retention.sent", self.sent)
        check_span("retention.inbox", self.inbox)
        if self.inbox < self.sent:
            raise ValueError(
                "retention.inbox must be at least retention.sent: a sent message that is "
                "replayed after its id was forgotten takes effect twice"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class LogOptions:
    """What the command line writes to standard error."""

    format: Literal["logfmt", "json"] = "logfmt"
    level: Literal["debug", "info", "warning", "error"] = "info"

    def __post_init__(self) -> None:
        """Refuse what is no format or level."""
        check_fields(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Everything that can be set, checked.

    The addresses may hold passwords: they are left out of the object's own text, and
    `redacted` makes them fit for printing.
    """

    store: str = field(default="sqlite:///postroom.db", repr=False)
    """Address of the database with the outbox."""
    broker: str = field(default=_ImplicitUrl("sqlite:///postroom-broker.db"), repr=False)
    """Address of the broker."""
    brokers: Mapping[str, str] = field(default_factory=dict, repr=False, hash=False)
    """Addresses of further brokers, by the names that routes and consumers use."""
    relay: RelayOptions = field(default_factory=RelayOptions)
    routes: tuple[Route, ...] = ()
    """In order; the first that matches a type takes it, a catch-all follows them."""
    retention: Retention = field(default_factory=Retention)
    limits: Limits = field(default_factory=Limits)
    log: LogOptions = field(default_factory=LogOptions)
    grace: timedelta | None = None
    """How long running handlers may go on after a stop request; None waits for them."""
    origins: Mapping[str, str] = field(default_factory=dict, repr=False, compare=False)
    """Where the addresses were read, for errors about them: `store` from `postroom.toml: store`."""

    def __post_init__(self) -> None:
        """Refuse combinations that could not work."""
        check_fields(self, SettingsError)
        try:
            check_span("grace", self.grace or timedelta(0))
        except ValueError as error:
            raise SettingsError(str(error)) from error
        try:
            Routes(self.routes)
        except ValueError as error:
            raise SettingsError(f"routes: {error}") from error
        for name in self.brokers:
            _check_name(name)
        for route in self.routes:
            require_broker(route.broker, self.by_broker, f"routes: {route.name!r} goes to")

    @property
    def broker_is_implicit(self) -> bool:
        """Whether `broker` has its default value because no file, variable or argument set it."""
        return isinstance(self.broker, _ImplicitUrl)

    @property
    def by_broker(self) -> Mapping[str, str]:
        """The addresses of all brokers by name, the default one first."""
        return {DEFAULT_BROKER: self.broker, **self.brokers}

    @classmethod
    def load(
        cls, path: Path | str | None = None, environ: Mapping[str, str] = os.environ
    ) -> "Settings":
        """Read `postroom.toml` and the environment, which comes first where both speak.

        The file is `path`, else what `POSTROOM_CONFIG` names (these must exist), else
        `postroom.toml` in the working directory if there is one. SQLite's relative paths begin
        in the folder of the file, those of the environment in the working directory. Raises
        SettingsError with the file, the key and an example for whatever is unknown or of a wrong
        kind.
        """
        file = _file(path, environ)
        table = _table()
        variables = _variables(table, environ)
        reader = Reader(file=str(file or "settings"), variables=variables, root=table)
        document = _document(file) if file else {}
        settings: Settings = reader.build(table, document)
        given = {*document, *reader.variables}
        _check_misnamed_urls(environ, settings, given)
        addresses: list[str] = [key for key in ("store", "broker") if key in given]
        addresses += [f"brokers.{name}" for name in settings.brokers]
        settings = replace(settings, origins={key: reader.origin(key) for key in addresses})
        return _beside(file, settings, reader.variables) if file else settings


def require_broker(name: str, known: Collection[str], who: str) -> None:
    """Raise SettingsError, which says what to write, where no broker has this name.

    `who` is what wants it, as in `consumer 'billing' consumes from`.
    """
    if name not in known:
        raise SettingsError(
            f"{who} the broker {name!r}, which has no address: write [brokers] and below it "
            f'{name} = "kafka://host"; {suggestion(name, known)}'
        )


def _check_name(broker: str) -> None:
    """Refuse a name that no environment variable could give an address."""
    if broker == DEFAULT_BROKER:
        raise SettingsError(f"brokers: {broker!r} is the one whose address stands in `broker`")
    if not re.fullmatch(r"[a-z][a-z0-9_]*", broker):
        raise SettingsError(
            f"brokers: {broker!r} is not a name of small letters, digits and _, such as 'audit'"
        )


def anchored(address: str, folder: Path) -> str:
    """Return the address, beginning in that folder if it is the relative path of a SQLite file."""
    scheme, _, rest = address.partition(":///")
    path = unquote(rest.partition("?")[0])
    if scheme != "sqlite" or path in {"", ":memory:"} or path.startswith(("/", "~")):
        return address
    return f"sqlite:///{quote(str(folder))}/{rest}"


def _beside(file: Path, settings: Settings, variables: Collection[str]) -> Settings:
    """Return the settings of a file, with its relative paths and the default ones made absolute.

    A command that cron runs with `--config` would else find, or make, another database.
    """
    # Not of what the file is a link to: Kubernetes mounts settings as links into other folders.
    folder = file.parent.resolve()
    if folder == Path.cwd():
        return settings

    def found(key: str, address: str) -> str:
        return address if key in variables else anchored(address, folder)

    broker = found("broker", settings.broker)
    return replace(
        settings,
        store=found("store", settings.store),
        broker=_ImplicitUrl(broker) if settings.broker_is_implicit else broker,
        brokers={name: found(f"brokers.{name}", at) for name, at in settings.brokers.items()},
    )


# The tables of the file


def _table() -> Table:
    relay = table_of(RelayOptions())
    # The relay obeys `keep_sent`, but people look for it beside the other retentions.
    timing = {key: kind for key, kind in relay.keys.items() if key != "keep_sent"}
    return Table(
        {
            "store": ADDRESS,
            "broker": ADDRESS,
            "grace": GRACE,
            "brokers": Named(ADDRESS),
            "relay": Table(timing, relay.build),
            "routes": Tables(table_of(Route(), retry=_retry_table(RetryPolicy()))),
            "retention": Table({"keep_sent": FLAG, **table_of(Retention()).keys}, _retention),
            "limits": table_of(Limits()),
            "log": table_of(LogOptions()),
        },
        _settings,
    )


def _retention(values: dict[str, Any]) -> tuple[bool | None, Retention]:
    return values.pop("keep_sent", None), Retention(**values)


def _settings(values: dict[str, Any]) -> Settings:
    keep_sent, retention = values.pop("retention", (None, Retention()))
    relay = values.pop("relay", RelayOptions())
    if keep_sent is not None:
        relay = replace(relay, keep_sent=keep_sent)
    return Settings(**values, relay=relay, retention=retention)


def _retry_table(default: RetryPolicy) -> Table:
    """One flat table: nobody wants to write `routes.retry.backoff.initial`."""
    backoff = table_of(default.backoff)

    def build(values: dict[str, Any]) -> RetryPolicy:
        attempts = values.pop("max_attempts", default.max_attempts)
        return replace(default, max_attempts=attempts, backoff=backoff.build(values))

    return Table({"max_attempts": COUNT, **backoff.keys}, build)


# Where they come from


def _file(path: Path | str | None, environ: Mapping[str, str]) -> Path | None:
    named = path or environ.get(f"{PREFIX}CONFIG")
    if not named:
        return Path(FILE) if Path(FILE).exists() else None
    if not Path(named).exists():
        raise SettingsError(f"{named}: no such file; `postroom init` writes a {FILE} to start from")
    return Path(named)


def _document(file: Path) -> Mapping[str, Any]:
    try:
        # utf-8-sig: some editors put a mark before the first line, which TOML refuses.
        return parse(file.read_text("utf-8-sig"), str(file))
    except UnicodeDecodeError as error:
        raise SettingsError(f"{file}: not UTF-8: {error.reason}") from error
    except OSError as error:
        raise SettingsError(f"{file}: cannot be read: {error.strerror}") from error


def _variables(table: Table, environ: Mapping[str, str]) -> dict[str, tuple[str, str]]:
    known = {PREFIX + key.replace(".", "__").upper(): key for key in dotted_keys(table)}
    named = {f"{PREFIX}{key.upper()}": key for key in named_tables(table)}
    found = {}
    for name, text in environ.items():
        section, _, own = name.partition("__")
        if name in known:
            found[known[name]] = (name, text)
        elif own and section in named:
            found[f"{named[section]}.{own.lower()}"] = (name, text)
        elif name.startswith(PREFIX) and name != f"{PREFIX}CONFIG":
            _check_stranger(name, [each.removeprefix(PREFIX) for each in known])
    return found


def _check_stranger(name: str, known: list[str]) -> None:
    """Refuse a variable that was meant for us.

    Others share the prefix by no fault of the user: Kubernetes sets POSTROOM_PORT and more in
    every pod beside a service called postroom.
    """
    own = name.removeprefix(PREFIX)
    if _SERVICE_VARIABLE.search(own):
        return
    section = own.partition("__")[0]
    if section == "ROUTES":
        raise SettingsError(f"{name}: routes are set in {FILE}, not by the environment")
    close = difflib.get_close_matches(own, known, n=1, cutoff=0.75)
    # GRACE is so short that it resembles unrelated names, such as TRACE.
    if close and close != ["GRACE"]:
        raise SettingsError(f"{name}: unknown variable; did you mean {PREFIX}{close[0]}?")
    if "__" in own:
        near = [each for each in known if each.startswith(f"{section}__")] or known
        names = ", ".join(PREFIX + each for each in near)
        raise SettingsError(f"{name}: unknown variable; known here: {names}")


_SERVICE_VARIABLE = re.compile(r"(?<!_)_(PORT|SERVICE_HOST)(_|$)")
"""What Kubernetes sets for a service with a name such as `postroom-relay`."""
_URL_SUFFIX = r"(_(URL|URI|DSN|CONNECTION_STRING))?"
_MISNAMED_URLS = {
    "store": rf"(STORE|DATABASE|DB|DSN|PG|POSTGRES|POSTGRESQL|SQLITE){_URL_SUFFIX}",
    "broker": rf"(BROKER|AMQP|RABBIT|RABBITMQ|KAFKA|NATS|REDIS){_URL_SUFFIX}",
}


def _check_misnamed_urls(
    environ: Mapping[str, str], settings: Settings, given: Collection[str]
) -> None:
    """Report variables such as POSTROOM_DATABASE_URL; refuse if a default would take effect."""
    used = {settings.store, *settings.by_broker.values()}
    for key, pattern in _MISNAMED_URLS.items():
        meant = PREFIX + key.upper()
        for name, text in environ.items():
            unused = name != meant and "://" in text and text.strip() not in used
            if unused and re.fullmatch(PREFIX + pattern, name):
                problem = f"{name}: unknown variable; did you mean {meant}?"
                if key not in given:
                    raise SettingsError(problem)
                logging.getLogger("postroom").warning(problem)
