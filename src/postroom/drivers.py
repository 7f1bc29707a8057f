"""Create stores and brokers from URLs; a driver is imported only when a URL names it."""

import json
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from importlib import import_module
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, cast
from urllib.parse import parse_qsl, unquote
from weakref import WeakSet

from postroom._internal.durations import duration
from postroom._internal.redact import redacted
from postroom._internal.user_input import flag, size, suggestion
from postroom.broker import Broker
from postroom.brokers.security import check_security
from postroom.errors import SettingsError
from postroom.policies.route import DEFAULT_BROKER
from postroom.settings import Settings
from postroom.store import Store
from postroom.stores.passwords import UrlWithLogin

MEMORY = "memory"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Driver:
    """A built-in driver."""

    class_path: str
    path: bool = False
    """Whether its URL is a file path."""
    server: bool = False
    """Whether its URL names a server."""
    client_options: str = ""
    """A pattern for the names of options that stay in the URL, for the driver to parse."""
    normalizer: str = ""
    """A module whose function `normalized` first rewrites the URL conventions of other clients."""
    extra: str = ""
    """The extra that it needs, as in `postroom[...]`."""
    options: Mapping[str, Callable[[str], object]]
    """The URL's query options, each with its parser."""


def _names(text: str) -> tuple[str, ...]:
    return tuple(filter(None, text.split(",")))


def _count(text: str) -> int:
    if not text.isascii() or not text.isdigit() or not int(text):
        raise ValueError(f"must be at least 1, and a whole number, not {text[:40]!r}")
    return int(text)


_POSTGRESQL = _Driver(
    class_path="postroom.stores.postgresql:PostgresqlStore",
    server=True,
    client_options=".*",
    extra="postgresql",
    options={"schema": str, "prefix": str, "connections": _count, "verify_external": flag},
)
_MYSQL = _Driver(
    class_path="postroom.stores.mysql:MysqlStore",
    server=True,
    client_options=".*",
    extra="mysql",
    options={"prefix": str, "connections": _count, "poll_interval": duration},
)
_MSSQL = _Driver(
    class_path="postroom.stores.mssql:MssqlStore",
    server=True,
    client_options=".*",
    extra="mssql",
    options=_MYSQL.options,
)
_STORES = {
    "sqlite": _Driver(
        class_path="postroom.stores.sqlite:SqliteStore",
        path=True,
        options={"prefix": str, "busy_timeout": duration},
    ),
    "postgresql": _POSTGRESQL,
    "postgres": _POSTGRESQL,
    "mysql": _MYSQL,
    "mariadb": _MYSQL,
    "mssql": _MSSQL,
    "sqlserver": _MSSQL,
    MEMORY: _Driver(class_path="postroom.stores.memory:MemoryStore", options={}),
}
_TLS_OPTIONS: Mapping[str, Callable[[str], object]] = {
    "cacertfile": str,
    "certfile": str,
    "keyfile": str,
    "verify": flag,
}
_RABBITMQ = _Driver(
    class_path="postroom.brokers.rabbitmq:RabbitmqBroker",
    server=True,
    normalizer="postroom.brokers.rabbitmq.url",
    extra="rabbitmq",
    options={
        "exchange": str,
        "queue_type": str,
        "partitions": int,
        "single_active_consumer": flag,
        "declare": flag,
        "groups": _names,
        "max_message_bytes": size,
        "max_in_flight": _count,
        "heartbeat": duration,
        "connect_timeout": duration,
        **_TLS_OPTIONS,
        "external": flag,
        "server_name_indication": str,
        "management": str,
    },
)
_KAFKA = _Driver(
    class_path="postroom.brokers.kafka:KafkaBroker",
    server=True,
    client_options=r".+\..+|acks|debug|partitioner|retries",
    extra="kafka",
    options={
        "group_prefix": str,
        "declare": flag,
        "partitions": int,
        "replication": int,
        "max_message_bytes": size,
        "session_timeout": duration,
        "connect_timeout": duration,
        "tls": flag,
        **_TLS_OPTIONS,
        "sasl": str,
        "compression": str,
    },
)
_NATS = _Driver(
    class_path="postroom.brokers.nats:NatsBroker",
    server=True,
    extra="nats",
    options={
        "stream": str,
        "subjects": _names,
        "declare": flag,
        "replicas": _count,
        "max_age": duration,
        "duplicate_window": duration,
        "ack_wait": duration,
        "max_message_bytes": size,
        "max_in_flight": _count,
        "heartbeat": duration,
        "connect_timeout": duration,
        "inbox_prefix": str,
        **_TLS_OPTIONS,
        "tls_first": flag,
        "creds": str,
        "max_bytes": size,
        "partitions": int,
    },
)
_REDIS = _Driver(
    class_path="postroom.brokers.redis:RedisBroker",
    server=True,
    client_options=(
        "db|username|password|ssl.*|socket_.*|client_name|decode_responses|encoding|protocol"
        "|health_check_interval|max_connections|retry_on_timeout|sentinel_.*"
    ),
    extra="redis",
    options={
        "prefix": str,
        "declare": flag,
        "missing_stream": str,
        "max_message_bytes": size,
        "max_in_flight": _count,
        "maxlen": _count,
        "replicas": _count,
        "fsync": flag,
        "delete_acked": flag,
        "accept_losses": flag,
        "partitions": int,
        "single_active_consumer": flag,
        "lease": duration,
        "connect_timeout": duration,
        **_TLS_OPTIONS,
    },
)
_SERVICEBUS = _Driver(
    class_path="postroom.brokers.servicebus:ServiceBusBroker",
    server=True,
    client_options="emulator|entity|signature",
    normalizer="postroom.brokers.servicebus.url",
    extra="servicebus",
    options={
        "queues": _names,
        "sessions": flag,
        "max_sessions": _count,
        "send_only": flag,
        "partitions": int,
        "declare": flag,
        "lock_duration": duration,
        "duplicate_window": duration,
        "time_to_live": duration,
        "max_message_bytes": size,
        "connect_timeout": duration,
        "cacertfile": str,
        "management": _count,
    },
)
_SQS = _Driver(
    class_path="postroom.brokers.sqs:SqsBroker",
    server=True,
    extra="sqs",
    options={
        "profile": str,
        "endpoint": str,
        "account": str,
        "prefix": str,
        "queues": _names,
        "fifo": flag,
        "declare": flag,
        "raw_delivery": flag,
        "attributes": _names,
        "filters": json.loads,
        "visibility_timeout": duration,
        "wait_time": duration,
        "max_requests": _count,
        "max_message_bytes": size,
        "connect_timeout": duration,
        "cacertfile": str,
    },
)
_CONNECTION_STRING = re.compile(
    r"""(?i)(?:servicebus://)?[\s'"]*(?:endpoint|entitypath|usedevelopmentemulator|sharedaccess\w+)\s*="""
)
"""How Azure's portal names a Service Bus namespace and its key."""
_BROKERS = {
    "sqlite": _Driver(
        class_path="postroom.brokers.sqlite:EmbeddedBroker",
        path=True,
        options={
            "busy_timeout": duration,
            "lease": duration,
            "max_message_bytes": size,
            "retention": duration,
            "unclaimed_retention": duration,
        },
    ),
    "amqp": _RABBITMQ,
    "amqps": _RABBITMQ,
    "kafka": _KAFKA,
    "kafka+ssl": _KAFKA,
    "nats": _NATS,
    "tls": _NATS,
    "redis": _REDIS,
    "rediss": _REDIS,
    "valkey": _REDIS,
    "valkeys": _REDIS,
    "redis+sentinel": _REDIS,
    "rediss+sentinel": _REDIS,
    "servicebus": _SERVICEBUS,
    "sqs": _SQS,
    MEMORY: _Driver(class_path="postroom.brokers.memory:MemoryBroker", options={}),
}
_SQLALCHEMY_SCHEME = re.compile(
    r"(?:postgres(?:ql)?|mysql|mariadb|mssql)\+\w+|sqlite\+(?:aiosqlite|pysqlite)"
)
"""Schemes that name a client. Postroom uses its own, which could not open `sqlite+pysqlcipher`."""
_ALIASES = frozenset(
    {
        "kafka+ssl",
        "valkey",
        "valkeys",
        "redis+sentinel",
        "rediss+sentinel",
        "servicebus",
        "sqs",
        "mysql",
        "mariadb",
        "mssql",
        "sqlserver",
    }
)
"""Schemes for which a third party's driver takes precedence."""
_WITH_TLS = {
    "amqp": "amqps",
    "kafka": "kafka+ssl",
    "nats": "tls",
    "redis": "rediss",
    "valkey": "valkeys",
    "redis+sentinel": "rediss+sentinel",
}
_MISTAKEN_URLS = (
    (r"[a-z]:(\\|/(?!/))", "sqlite", "write a file's path as a URL: sqlite:///C:/data/shop.db"),
    (r"[\w+-]*sentinel:", "redis+sentinel", "write redis+sentinel://HOST,HOST,HOST/SERVICE"),
    ("sb:", "servicebus", "write servicebus://NAMESPACE, or the whole connection string"),
    (
        r"sns:|arn:aws|https://s[nq]s\.",
        "sqs",
        "write sqs://REGION for SNS topics, or sqs://REGION?queues=NAME for a queue",
    ),
)
_UNSUPPORTED = frozenset({"cockroachdb", "oracle", "mongodb", "pubsub", "pulsar"})


def file_of(driver: Store | Broker) -> Path | None:
    """Return the path of a store's or broker's file, existing or not; None if it uses no file."""
    path = getattr(driver, "path", None)
    return path if isinstance(path, Path) else None


def open_store(url: str, **options: object) -> Store:
    """Return the store for this URL, unopened: `await store.open()` connects.

    Accepts `sqlite:///relative.db`, `sqlite:////absolute.db`, `postgresql://user@host/database`,
    `mysql://user@host/database`, `mariadb://...`, `mssql://...` and `memory:`.

    Third parties add schemes with an entry point in the group `postroom.stores`, which
    takes the URL and the options. Raises SettingsError if no driver accepts the URL.
    """
    return cast("Store", _make("store", _STORES, url, options))


def open_broker(url: str, **options: object) -> Broker:
    """Return the broker for this URL, unopened: `await broker.open()` connects.

    Accepts `sqlite:///relative.db`, `amqp://user@host/vhost`, `amqps://...`, `kafka://host`,
    `nats://host`, `tls://host` (also NATS), `redis://host/0`, `rediss://...`,
    `redis+sentinel://host1,host2/service`,
    `servicebus://namespace`, a Service Bus connection string, `sqs://region` and `memory:`. Third
    parties add schemes with an entry point in the group `postroom.brokers`.
    """
    if _CONNECTION_STRING.match(url):
        return cast("Broker", _build("broker", _SERVICEBUS, url, options))
    return cast("Broker", _make("broker", _BROKERS, url, options))


def store_of(settings: Settings) -> Store:
    """Return the configured store; errors include the source of the setting."""
    with _origin(settings, "store"):
        if isinstance(settings.store, UrlWithLogin):
            return open_store(settings.store, password=settings.store.login)
        return open_store(settings.store)


implicit_brokers = WeakSet[Broker]()
"""The embedded brokers that were created because no setting names a broker."""
broker_guards: list[Callable[[Broker, str, str], None]] = []
"""Each gets every configured broker with its name and URL, and may make it refuse to open."""


def broker_of(settings: Settings, name: str = DEFAULT_BROKER) -> Broker:
    """Return a configured broker; errors include the source of the setting."""
    with _origin(settings, "broker" if name == DEFAULT_BROKER else f"brokers.{name}"):
        broker = open_broker(settings.by_broker[name])
    if name == DEFAULT_BROKER and settings.broker_is_implicit:
        implicit_brokers.add(broker)
    for guard in broker_guards:
        guard(broker, name, settings.by_broker[name])
    return broker


@contextmanager
def _origin(settings: Settings, key: str) -> Iterator[None]:
    try:
        yield
    except SettingsError as error:
        reason = error.reason.removeprefix("store: ").removeprefix("broker: ")
        raise SettingsError(f"{settings.origins.get(key, key)}: {reason}") from error


def scheme_of(url: str) -> str:
    """Return the URL's scheme in lower case; empty if it has none."""
    return url.partition(":")[0].strip().lower() if ":" in url else ""


def _make(what: str, own: Mapping[str, _Driver], url: str, options: Mapping[str, object]) -> Any:
    scheme = scheme_of(url)
    if scheme in own and scheme not in _ALIASES:
        return _build(what, own[scheme], url, options)
    others = {point.name: point for point in entry_points(group=f"postroom.{what}s")}
    if scheme in others:
        return _load(what, others[scheme])(url, **options)
    if _SQLALCHEMY_SCHEME.fullmatch(scheme):
        scheme = scheme.partition("+")[0]
    if scheme in own:
        return _build(what, own[scheme], f"{scheme}:{url.partition(':')[2]}", options)
    raise SettingsError(_unknown_scheme(what, url, [*own, *others]))


def _require_tls_to_verify(url: str, options: Mapping[str, object]) -> None:
    """Refuse `verify` without TLS; a driver cannot tell that value from its default."""
    secure = _WITH_TLS.get(scheme_of(url))
    if secure and options.get("verify") and not _has_tls_option(url, options):
        raise ValueError(f"verify does not turn on TLS: use {secure}://, or remove verify")


def _has_tls_option(url: str, options: Mapping[str, object]) -> bool:
    """Return whether an option turns on TLS, as on Kafka."""
    properties = dict(parse_qsl(url.partition("?")[2]))
    if isinstance(config := options.get("config"), Mapping):
        properties.update(config)
    protocol = str(properties.get("security.protocol"))
    return bool(options.get("tls")) or protocol.lower().endswith("ssl")


def _build(what: str, driver: _Driver, url: str, options: Mapping[str, object]) -> Any:
    try:
        return _construct(what, driver, url, options)
    except SettingsError:
        if not re.search(r"[,;] *[\w+]+://", url.partition("?")[2]):
            raise
    # The original error may quote an option's value, which includes the next URL's password.
    raise SettingsError(f"{what}: in a list of URLs, write the options once, after the last URL")


def _construct(what: str, driver: _Driver, url: str, options: Mapping[str, object]) -> Any:
    if driver.normalizer:
        _import_class(what, driver)  # explains a missing client library
        try:
            url = import_module(driver.normalizer).normalized(url.strip())
        except ValueError as error:
            raise SettingsError(f"{what}: {error}") from None
    if driver.server:
        url = url.strip()
        for one in _NEXT_URL.split(url):
            _check_server(what, one)
    rest, _, query = url.partition(":")[2].partition("?")
    query, foreign = _split_query(driver, query)
    given = {**_query(what, driver, query), **options}
    make = _import_class(what, driver)
    arguments: tuple[str, ...] = ()
    if driver.path:
        arguments = (_path(what, rest),)
    elif driver.server:
        arguments = (f"{scheme_of(url)}:{rest}{foreign and '?'}{foreign}",)
    elif rest.strip("/"):
        raise SettingsError(
            f"{what}: write 'memory:' with nothing after it; it takes no name or path"
        )
    try:
        if what == "broker":
            check_security([*parse_qsl(query), *options.items(), *parse_qsl(foreign)])
            _require_tls_to_verify(url, given)
        return make(*arguments, **given)
    except ValueError as error:
        raise SettingsError(f"{what}: {redacted(url)}: {error}") from error


def _check_server(what: str, url: str) -> None:
    """Reject a malformed URL without quoting any part of it.

    A client library's own error could contain part of the password.
    """
    match = _SERVER.fullmatch(url.partition(":")[2])
    ports = _PORT.findall(match["hosts"] or "") if match else []
    fields = (match["query"] or "").split("&") if match else []
    if (
        match is None
        or any(int(port) > _LAST_PORT for port in ports)
        or not all("=" in field for field in fields if field)
    ):
        example = "key:secret@region" if scheme_of(url) == "sqs" else "user:password@host:port/name"
        raise SettingsError(
            f"{what}: the URL is malformed: in a user or password write / as %2F, ? as %3F, "
            "# as %23, @ as %40, : as %3A, [ as %5B, ] as %5D and % as %25; a port is a number; "
            # The example comes last: redaction would treat a later `@` as part of this URL.
            f"write it as in {scheme_of(url)}://{example}"
        )


_NEXT_URL = re.compile(r", *(?=(?:nats|tls|kafka(?:\+ssl)?|rediss?)://)", re.IGNORECASE)
_HOST = r"(?:\[[^\[\]/?#@]+\]|[^\[\]/?#@:,\s]+)(?::[0-9]{1,5})?"
_PORT = re.compile(r":([0-9]{1,5})(?=,|$)")
_LAST_PORT = 65535
_SERVER = re.compile(
    r"//(?:[^/?#@\[\]\x00-\x1f]*@)?"
    rf"(?P<hosts>{_HOST}(?:, *{_HOST})*|:[0-9]{{1,5}})?"
    r"(?:/[^?#@\x00-\x1f]*)?(?:\?(?P<query>[^#\x00-\x1f]*))?"
)


def _import_class(what: str, driver: _Driver) -> Callable[..., Any]:
    try:
        return cast("Callable[..., Any]", resolve_name(driver.class_path))
    except ModuleNotFoundError as error:
        raise SettingsError(
            f"{what}: the client library {error.name!r} is missing: "
            f"install the extra `{driver.extra}` of postroom"
        ) from error
    except (ImportError, AttributeError) as error:
        raise SettingsError(
            f"{what}: the installed client library is incompatible: {error}: "
            f"install the extra `{driver.extra}` of postroom, which requires a compatible version"
        ) from error


def _split_query(driver: _Driver, query: str) -> tuple[str, str]:
    """Split the query into Postroom's options and those of the client library."""
    if not driver.client_options:
        return query, ""
    parts = [part for part in query.split("&") if part]
    ours, foreign = list[str](), list[str]()
    for part in parts:
        name = unquote(part.partition("=")[0])
        passed_on = name not in driver.options and re.fullmatch(driver.client_options, name)
        (foreign if passed_on else ours).append(part)
    return "&".join(ours), "&".join(foreign)


def _query(what: str, driver: _Driver, query: str) -> dict[str, object]:
    given: dict[str, object] = {}
    for name, text in parse_qsl(query, keep_blank_values=True):
        if name not in driver.options:
            hint = suggestion(name, driver.options)
            raise SettingsError(f"{what}: unknown option {name!r} in the URL; {hint}")
        try:
            given[name] = driver.options[name](text)
        except ValueError as error:
            raise SettingsError(f"{what}: option {name!r} in the URL: {error}") from error
    return given


def _path(what: str, rest: str) -> str:
    path = unquote(rest.removeprefix("///"))
    if path == ":memory:" or not rest.strip("/"):
        raise SettingsError(
            f"{what}: a sqlite URL needs a file, as in sqlite:///postroom.db; "
            "memory: keeps everything in this process"
        )
    if not rest.startswith("///"):
        # Do not echo what may be a user and password.
        meant = "postroom.db" if "@" in path else path.lstrip("/")
        raise SettingsError(
            f"{what}: a sqlite URL has three slashes before a relative path and four before "
            f"an absolute one; did you mean 'sqlite:///{meant}'?"
        )
    if sys.platform == "win32":
        if re.search(r"[\x00-\x1f]", path):
            raise SettingsError(
                f"{what}: the path {path!r} has a control character; write it with forward "
                "slashes, because a backslash in a string starts an escape"
            )
        return re.sub(r"^/(?=[A-Za-z]:)", "", path)  # four slashes before a drive
    return path


def _load(what: str, point: EntryPoint) -> Callable[..., Any]:
    try:
        return cast("Callable[..., Any]", point.load())
    except ImportError as error:
        package = point.dist.name if point.dist else point.module
        raise SettingsError(
            f"{what}: the driver {point.name!r} of {package} cannot be imported: {error}"
        ) from error


def _unknown_scheme(what: str, url: str, known: Iterable[str]) -> str:
    scheme = scheme_of(url)
    names = ", ".join(f"{name}:" for name in known)
    if not scheme or "/" in scheme:
        # Without a valid scheme, `redacted` cannot tell where the credentials begin.
        shown = redacted(f"***@{url.rpartition('@')[2]}" if "@" in url else url)
        return f"{what}: {shown!r} is not a URL such as sqlite:///postroom.db"
    for pattern, driver, hint in _MISTAKEN_URLS:
        if driver in known and re.match(pattern, url.strip(), re.IGNORECASE):
            return f"{what}: {hint}"
    if scheme == "jdbc":
        return f"{what}: write the URL without 'jdbc:', with its credentials before the host"
    plain = scheme.partition("+")[0]
    if plain != scheme and plain in known:
        meant = redacted(f"{plain}:{url.partition(':')[2]}")
        return f"{what}: Postroom uses its own client: write {meant}, without '+...'"
    if plain in _UNSUPPORTED:
        hint = "install examples/pubsub of the source" if plain == "pubsub" else f"known: {names}"
        return f"{what}: {scheme} is not supported by this version; {hint}"
    return f"{what}: unknown scheme {scheme!r}; {suggestion(scheme, known)}"
