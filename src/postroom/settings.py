"""Settings: one frozen object, read once from `postroom.toml` and the environment."""

import difflib
import os
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import Any, Literal, TypedDict
from urllib.parse import parse_qsl, quote, unquote

from postroom._internal.arguments import check_fields
from postroom._internal.clock import check_span
from postroom._internal.durations import DEFAULT_LIMIT, Duration, convert_durations, duration
from postroom._internal.endpoint import Endpoint
from postroom._internal.logs import get_logger
from postroom._internal.redact import redacted
from postroom._internal.settings_file import read_file
from postroom._internal.settings_reader import (
    COUNT,
    FLAG,
    NAME,
    NAMES,
    PATTERNS,
    URL,
    Kind,
    Reader,
    Table,
    table_of,
)
from postroom._internal.user_input import suggestion
from postroom.errors import SettingsError
from postroom.message import Limits
from postroom.policies.retry import RetryPolicy
from postroom.policies.route import DEFAULT_BROKER, Route, Routes
from postroom.relay import RelayOptions

__all__ = [
    "Discovery",
    "HealthOptions",
    "LogOptions",
    "Retention",
    "Settings",
]

FILE = "postroom.toml"
"""The default settings file."""
PREFIX = "POSTROOM_"
_LOCATION_OPTIONS = {"host", "port", "dbname", "database", "schema", "prefix"}
APPLICATIONS_DATABASE = "the application's database"
"""The origin of a store that an engine or a URL in the code has set."""
DEFAULT_OUTBOX = "default"
"""The name of the outbox in `store`, if there are others and `outbox_name` is not set."""


class _ImplicitUrl(str):
    """Marks a default URL. Unlike a flag, the mark is gone when the URL is replaced."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """How long finished rows are kept; used by `postroom prune`."""

    sent: timedelta = timedelta(days=7)
    """Sent messages."""
    inbox: timedelta = timedelta(days=30)
    """Ids of handled messages: a duplicate that arrives later than this takes effect again."""
    automatic: bool = False
    """Whether relays prune automatically, once an hour."""

    def __post_init__(self) -> None:
        """Reject an inbox retention shorter than the time that sent messages can be replayed."""
        convert_durations(self, "sent", "inbox", seconds=False)
        check_fields(self)
        check_span("retention.sent", self.sent)
        check_span("retention.inbox", self.inbox)
        if self.inbox < self.sent:
            raise ValueError(
                "retention.inbox must be at least retention.sent: a sent message that is "
                "replayed after its id was pruned takes effect twice"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class LogOptions:
    """What the command line writes to standard error."""

    format: Literal["logfmt", "json"] = "logfmt"
    level: Literal["debug", "info", "warning", "error"] = "info"

    def __post_init__(self) -> None:
        """Reject an unknown format or level."""
        check_fields(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthOptions:
    """When `/health` is degraded and `postroom status --check` fails."""

    max_age: timedelta = timedelta(minutes=5)
    """The longest acceptable wait of a due message in the outbox."""
    max_queue_age: timedelta = DEFAULT_LIMIT
    """The same in a broker's queue or an inbox, where consumers retry after a delay."""
    accept_losses: tuple[str, ...] = ()
    """Names or patterns of the topics whose gaps are not reported; `*` is any text."""
    on_demand: bool = False
    """Whether a scheduler starts the workers and relays, so that none runs until work is due."""

    def __post_init__(self) -> None:
        """Reject a negative or absurdly long duration."""
        convert_durations(self, "max_age", "max_queue_age")
        check_fields(self)
        object.__setattr__(self, "accept_losses", tuple(self.accept_losses))
        check_span("health.max_age", self.max_age)
        check_span("health.max_queue_age", self.max_queue_age)


@dataclass(frozen=True, slots=True, kw_only=True)
class Discovery:
    """How to list outboxes that come and go, such as those of tenants."""

    callback: str | None = None
    """`module:function`; the function, sync or async, returns the store URLs by outbox name."""
    interval: timedelta = timedelta(seconds=10)
    """The time between two calls."""

    def __post_init__(self) -> None:
        """Reject a callback that is not an import path, or too short an interval."""
        convert_durations(self, "interval")
        check_fields(self)
        check_span("discovery.interval", self.interval, least=timedelta(milliseconds=10))
        if self.callback is not None and not re.fullmatch(r"[\w.]+:[\w.]+", self.callback):
            raise ValueError('callback must be MODULE:FUNCTION, such as "shop.tenants:urls"')


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """All settings, validated.

    The URLs may contain passwords, so `repr` omits them; use `redacted` to print them.
    """

    store: str = field(default=_ImplicitUrl("sqlite:///postroom.db"), repr=False)
    """URL of the database with the outbox."""
    outbox_name: str | None = None
    """The name of the outbox in `store`; its messages, events and metrics carry it."""
    outboxes: Mapping[str, str] = field(default_factory=dict, repr=False, hash=False)
    """Store URLs by outbox name, for one outbox per module or tenant."""
    discovery: Discovery = field(default_factory=Discovery)
    broker: str = field(default=_ImplicitUrl("sqlite:///postroom-broker.db"), repr=False)
    """URL of the broker."""
    brokers: Mapping[str, str] = field(default_factory=dict, repr=False, hash=False)
    """URLs of additional brokers, by the names that routes and consumers use."""
    relay: RelayOptions = field(default_factory=RelayOptions)
    routes: tuple[Route, ...] = ()
    """In order; a type uses the first that matches, and a catch-all follows them."""
    retention: Retention = field(default_factory=Retention)
    limits: Limits = field(default_factory=Limits)
    log: LogOptions = field(default_factory=LogOptions)
    health: HealthOptions = field(default_factory=HealthOptions)
    grace: timedelta | None = timedelta(seconds=25)
    """How long running handlers may continue after a stop request; None means no limit.

    Without a limit, a worker with a hung handler would never end its restart.
    """
    webhooks: tuple[Endpoint, ...] = ()
    """The endpoints of a `WebhookSender`."""
    sends: tuple[object, ...] = ()
    """What the application publishes, for `postroom asyncapi`: each entry is a class, its
    `MODULE:CLASS` path or a type's name, or a pair of that and a topic that `put` is given."""
    origins: Mapping[str, str] = field(default_factory=dict, repr=False, compare=False)
    """The source of each URL, for error messages: `store` maps to `postroom.toml: store`."""

    def __post_init__(self) -> None:
        """Reject invalid values and combinations."""
        convert_durations(self, "grace", error=SettingsError)
        check_fields(self, SettingsError)
        object.__setattr__(self, "sends", tuple(map(_sent_entry, self.sends)))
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
        for name in (*self.outboxes, *([] if self.outbox_name is None else [self.outbox_name])):
            check_outbox_name(name)
        if len({endpoint.name for endpoint in self.webhooks}) < len(self.webhooks):
            raise SettingsError("webhooks: two endpoints have the same name")
        own = self.outbox_name or DEFAULT_OUTBOX
        if own in self.outboxes and not self.store_is_implicit:
            raise SettingsError(f"outboxes: {own!r} is already the name of the outbox in `store`")

    @property
    def store_is_implicit(self) -> bool:
        """Whether `store` has its default value because no file, variable or argument set it."""
        return isinstance(self.store, _ImplicitUrl)

    @property
    def has_many_outboxes(self) -> bool:
        """Whether `outboxes` or `discovery.callback` is set."""
        return bool(self.outboxes) or self.discovery.callback is not None

    @property
    def by_outbox(self) -> Mapping[str, str]:
        """The store URLs by outbox name: `store` if it is set, then `outboxes`."""
        own = {} if self.store_is_implicit else {self.outbox_name or DEFAULT_OUTBOX: self.store}
        return {**own, **self.outboxes}

    def for_outbox(self, name: str, url: str | None = None) -> Settings:
        """Return the settings of one outbox alone; `url` is for one that `by_outbox` lacks."""
        known = self.by_outbox
        if url is None and name not in known:
            raise unknown_outbox(name, known)
        key = f"outboxes.{name}" if name in self.outboxes else "store"
        origin = self.origins.get(key, key) if name in known else f"outbox {name!r}"
        return replace(
            self,
            store=known[name] if url is None else url,
            outbox_name=name,
            outboxes={},
            discovery=Discovery(),
            origins={**self.origins, "store": origin},
        )

    @property
    def broker_is_implicit(self) -> bool:
        """Whether `broker` has its default value because no file, variable or argument set it."""
        return isinstance(self.broker, _ImplicitUrl)

    @property
    def by_broker(self) -> Mapping[str, str]:
        """The URLs of all brokers by name, the default one first."""
        return {DEFAULT_BROKER: self.broker, **self.brokers}

    @classmethod
    def load(
        cls, path: Path | str | None = None, environ: Mapping[str, str] = os.environ
    ) -> Settings:
        """Read `postroom.toml` and the environment; the environment takes precedence.

        The file is `path`, else the one that `POSTROOM_CONFIG` names (either must exist), else
        `postroom.toml` in the working directory if there is one. Relative SQLite paths in the file
        are resolved against its folder, and those in the environment against the working directory.
        Raises SettingsError, with the file, the key and an example, for an unknown key or a value
        of the wrong type.
        """
        file = _file(path, environ)
        if file is None:
            return cls.from_mapping({}, environ=environ)
        settings = cls.from_mapping(read_file(file), source=str(file), environ=environ)
        return _with_resolved_paths(file, settings, _variables(_table(), environ))

    @classmethod
    def from_mapping(
        cls,
        document: Mapping[str, Any],
        *,
        source: str = "settings",
        environ: Mapping[str, str] = os.environ,
    ) -> Settings:
        """Read a dict with the keys and values of `postroom.toml`; errors call it `source`.

        The environment takes precedence.
        """
        table = _table()
        reader = Reader(file=source, variables=_variables(table, environ), root=table)
        settings: Settings = reader.build(table, document)
        given = {*document, *reader.variables}
        _check_misnamed_urls(environ, settings, given)
        url_keys: list[str] = [key for key in ("store", "broker") if key in given]
        url_keys += [f"brokers.{name}" for name in settings.brokers]
        url_keys += [f"outboxes.{name}" for name in settings.outboxes]
        return replace(settings, origins={key: reader.origin(key) for key in url_keys})


class SettingsArguments(TypedDict, total=False):
    """The fields of `Settings` that `Postroom.from_engine` takes as keyword arguments."""

    broker: object
    """A broker object, or a URL: a string, or one of pydantic's URL and secret types."""
    brokers: Mapping[str, str]
    outbox_name: str
    routes: Sequence[Route]
    relay: RelayOptions
    retention: Retention
    limits: Limits
    log: LogOptions
    health: HealthOptions
    grace: Duration
    webhooks: Sequence[Endpoint]
    sends: Sequence[object]


def with_arguments(settings: Settings, store: str, arguments: Mapping[str, Any]) -> Settings:
    """Return the settings with an application's store, and with its `SettingsArguments`."""
    known = SettingsArguments.__annotations__
    for name in arguments.keys() - known.keys():
        raise SettingsError(f"unknown option {name!r}; {suggestion(name, known)}")
    values, origins = dict(arguments), {**settings.origins, "store": APPLICATIONS_DATABASE}
    if "broker" in values:
        # None may come from a missing variable, and must not select a local file.
        if values["broker"] is None:
            raise SettingsError("broker is None: pass a URL, or leave the argument out")
        values["broker"], origins["broker"] = url_text(values["broker"]), "broker"
    for name in ("routes", "webhooks"):
        if isinstance(values.get(name), list | Routes):
            values[name] = tuple(values[name])
    return replace(settings, store=store, origins=origins, **values)


def location_of(url: str) -> object:
    """Return the part of a store's or broker's URL that says where its data is."""
    address, _, query = url.strip().partition("://")[2].partition("?")
    options = {pair for pair in parse_qsl(query) if pair[0] in _LOCATION_OPTIONS}
    if url.startswith("sqlite"):
        return Path(unquote(address[1:])).resolve(), options
    return unquote(address.rpartition("@")[2]).rstrip("/"), options


def url_text(url: Any) -> str:
    """Return a URL of pydantic or SQLAlchemy as a string, with its password."""
    if hasattr(url, "render_as_string"):
        return str(url.render_as_string(hide_password=False))
    return str(url.get_secret_value() if hasattr(url, "get_secret_value") else url)


def check_outbox_name(name: object) -> None:
    """Reject a name that some broker would not accept as part of a topic."""
    if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", name):
        raise SettingsError(
            f"the outbox name {redacted(repr(name))[:80]} must be a string of up to 63 letters, "
            "digits, _ and -, which starts with a letter or digit"
        )


def unknown_outbox(name: str, known: Collection[str]) -> SettingsError:
    """Return the error for an outbox that is neither in the settings nor discovered."""
    hint = suggestion(name, known) if known else f'under [outboxes], add {name} = "URL"'
    return SettingsError(f"no outbox is called {name!r}; {hint}")


def require_broker(name: str, known: Collection[str], subject: str) -> None:
    """Raise SettingsError, with the setting to add, if no broker has this name.

    `subject` starts the error message, as in `consumer 'billing' consumes from`.
    """
    if name not in known:
        raise SettingsError(
            f"{subject} the broker {name!r}, which has no URL: under [brokers], add "
            f'{name} = "kafka://host"; {suggestion(name, known)}'
        )


def _check_name(broker: str) -> None:
    """Reject a reserved broker name, or one that an environment variable could not express."""
    if broker == DEFAULT_BROKER:
        raise SettingsError(f"brokers: {broker!r} is reserved for the URL in `broker`")
    if not re.fullmatch(r"[a-z][a-z0-9_]*", broker):
        raise SettingsError(
            f"brokers: {broker!r} must consist of lowercase letters, digits and _, such as 'audit'"
        )


def resolve_sqlite_url(url: str, folder: Path) -> str:
    """Resolve a relative SQLite URL against the folder; return any other URL unchanged."""
    scheme, _, rest = url.partition(":///")
    path = unquote(rest.partition("?")[0])
    if scheme != "sqlite" or path in {"", ":memory:"} or path.startswith(("/", "~")):
        return url
    if Path(path).anchor:  # a drive or a backslash on Windows
        return url
    return f"sqlite:///{folder.drive}{quote(folder.as_posix()[len(folder.drive) :])}/{rest}"


def _with_resolved_paths(file: Path, settings: Settings, variables: Collection[str]) -> Settings:
    """Resolve the file's relative SQLite paths, and the default ones, against its folder.

    Otherwise a command that cron runs with `--config` would open or create another database.
    """
    # Do not follow a symlinked file: Kubernetes mounts settings as links into other folders.
    folder = file.parent.resolve()
    if folder == Path.cwd():
        return settings

    def found(key: str, url: str) -> str:
        return url if key in variables else resolve_sqlite_url(url, folder)

    store, broker = found("store", settings.store), found("broker", settings.broker)
    return replace(
        settings,
        store=_ImplicitUrl(store) if settings.store_is_implicit else store,
        outboxes={name: found(f"outboxes.{name}", at) for name, at in settings.outboxes.items()},
        broker=_ImplicitUrl(broker) if settings.broker_is_implicit else broker,
        brokers={name: found(f"brokers.{name}", at) for name, at in settings.brokers.items()},
    )


# The tables of the file


_SENDS = Kind(
    tuple[Any, ...],
    "a list of classes, or of pairs of a class and a topic",
    '["shop.events:OrderPlaced"]',
)


def _sent_entry(entry: object) -> object:
    match entry:
        case [sent, str(topic)]:
            return sent, topic
        case [*_]:
            raise SettingsError(f"sends must be {_SENDS.wanted}")
    return entry


@cache
def _table() -> Table:
    relay = table_of(RelayOptions())
    # `keep_sent` is a relay option, but users look for it under [retention].
    timing = {key: kind for key, kind in relay.keys.items() if key != "keep_sent"}
    return Table(
        {
            "store": URL,
            "broker": URL,
            "grace": Kind(timedelta, "a duration", '"25s"', duration),
            "brokers": Table({}, others=URL),
            "outbox_name": NAME,
            "outboxes": Table({}, others=URL),
            "discovery": table_of(Discovery()),
            "relay": Table(timing, relay.build),
            "routes": replace(table_of(Route(), retry=_retry_table(RetryPolicy())), repeated=True),
            "retention": Table({"keep_sent": FLAG, **table_of(Retention()).keys}, _retention),
            "limits": table_of(Limits()),
            "log": table_of(LogOptions()),
            "health": table_of(HealthOptions(), accept_losses=NAMES),
            "webhooks": _endpoint_table(),
            "sends": _SENDS,
        },
        _settings,
    )


def _endpoint_table() -> Table:
    keys = {
        "name": NAME,
        "url": replace(URL, example='"https://example.com/hook"'),
        "secret": replace(URL, wanted="a secret", example='"whsec_..."'),
        "secret_env": replace(NAME, example='"CRM_WEBHOOK_SECRET"'),
        "types": PATTERNS,
        "concurrency": COUNT,
    }
    missing: dict[str, Any] = {"name": "", "url": ""}  # `Endpoint` explains that they are required
    return Table(keys, lambda values: Endpoint(**missing | values), repeated=True)


def _retention(values: dict[str, Any]) -> tuple[bool | None, Retention]:
    return values.pop("keep_sent", None), Retention(**values)


def _settings(values: dict[str, Any]) -> Settings:
    keep_sent, retention = values.pop("retention", (None, Retention()))
    relay = values.pop("relay", RelayOptions())
    if keep_sent is not None:
        relay = replace(relay, keep_sent=keep_sent)
    return Settings(**values, relay=relay, retention=retention)


def _retry_table(default: RetryPolicy) -> Table:
    """Return one flat table, to avoid keys such as `routes.retry.backoff.initial`."""
    backoff = table_of(default.backoff)

    def build(values: dict[str, Any]) -> RetryPolicy:
        attempts = values.pop("max_attempts", default.max_attempts)
        return replace(default, max_attempts=attempts, backoff=backoff.build(values))

    return Table({"max_attempts": COUNT, **backoff.keys}, build)


# Sources of settings


def _file(path: Path | str | None, environ: Mapping[str, str]) -> Path | None:
    named = path or environ.get(f"{PREFIX}CONFIG")
    if not named:
        return Path(FILE) if Path(FILE).exists() else None
    if not Path(named).exists():
        raise SettingsError(f"{named}: no such file; `postroom init` writes a {FILE} to start from")
    return Path(named)


def _variables(table: Table, environ: Mapping[str, str]) -> dict[str, tuple[str, str]]:
    keys = {key: kind for key, kind in table.walk() if "[]" not in key}
    names = {PREFIX + key.replace(".", "__").upper(): key for key in keys}
    known = {name: key for name, key in names.items() if isinstance(keys[key], Kind)}
    named = {name: key for name, key in names.items() if key in {"brokers", "outboxes"}}
    found = {}
    for name, text in environ.items():
        section, _, own = name.partition("__")
        if name in known:
            found[known[name]] = (name, text)
        elif own and section in named:
            found[f"{named[section]}.{own.lower()}"] = (name, text)
        elif name.startswith(PREFIX) and name != f"{PREFIX}CONFIG":
            _check_unknown_variable(name, [each.removeprefix(PREFIX) for each in known])
    return found


def _check_unknown_variable(name: str, known: list[str]) -> None:
    """Reject an unknown variable that looks like a misspelled setting.

    Unrelated variables can share the prefix: Kubernetes sets POSTROOM_PORT and others in every pod
    when a service is called postroom.
    """
    own = name.removeprefix(PREFIX)
    if _SERVICE_VARIABLE.search(own):
        return
    section = own.partition("__")[0]
    if section == "ROUTES":
        raise SettingsError(f"{name}: routes are set in {FILE}, not by the environment")
    close = difflib.get_close_matches(own, known, n=1, cutoff=0.75)
    # These resemble unrelated names, such as TRACE and OUTBOX_TABLE.
    if close and close[0] not in {"GRACE", "OUTBOX_NAME", "SENDS"}:
        raise SettingsError(f"{name}: unknown variable; did you mean {PREFIX}{close[0]}?")
    if "__" in own:
        near = [each for each in known if each.startswith(f"{section}__")] or known
        names = ", ".join(PREFIX + each for each in near)
        raise SettingsError(f"{name}: unknown variable; known here: {names}")


_SERVICE_VARIABLE = re.compile(r"(?<!_)_(PORT|SERVICE_HOST)(_|$)")
"""What Kubernetes sets for a service with a name such as `postroom-relay`."""
_URL_SUFFIX = r"(_(URL|URI|DSN|CONNECTION_STRING))?"
_MISNAMED_URLS = {
    "store": rf"(STORE|DATABASE|DB|DSN|PG|POSTGRES|POSTGRESQL|MYSQL|MARIADB|SQLITE){_URL_SUFFIX}",
    "broker": rf"(BROKER|AMQP|RABBIT|RABBITMQ|KAFKA|NATS|REDIS|SERVICE_?BUS){_URL_SUFFIX}",
}


def _check_misnamed_urls(
    environ: Mapping[str, str], settings: Settings, given: Collection[str]
) -> None:
    """Report variables such as POSTROOM_DATABASE_URL; refuse if a default would take effect."""
    used = {settings.store, *settings.outboxes.values(), *settings.by_broker.values()}
    for key, pattern in _MISNAMED_URLS.items():
        meant = PREFIX + key.upper()
        for name, text in environ.items():
            unused = name != meant and "://" in text and text.strip() not in used
            if unused and re.fullmatch(PREFIX + pattern, name):
                problem = f"{name}: unknown variable; did you mean {meant}?"
                if key not in given:
                    raise SettingsError(problem)
                get_logger("postroom").warning(problem)
