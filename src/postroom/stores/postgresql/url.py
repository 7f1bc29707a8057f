"""Translate URLs written for any client or hosted service into arguments of asyncpg or libpq.

asyncpg sends every option that it does not know to the server as a setting, which refuses it.

Without a TLS option in the URL, `PGSSLMODE` or `PGREQUIRESSL` applies. `verify-full` trusts the
system's authorities unless the URL or `~/.postgresql/` has a CA file. `host`, `hostaddr` and `port`
override the URL's hosts and ports.
"""

import math
import os
import re
from collections.abc import Mapping, Sequence
from configparser import ConfigParser
from configparser import Error as ConfigError
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlencode

_URL = re.compile(
    r"(?:postgres(?:ql)?(?:\+\w+)?://(?P<user>[^/?#@]*@)?(?P<hosts>[^/?#@]*)(?P<path>/[^?#]*)?"
    r"(?:\?(?P<query>[^#]*))?(?:#.*)?)?",
    re.IGNORECASE,
)
_IGNORED = {
    # Every statement has a deadline, which detects a dead connection sooner than these would.
    *("keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count"),
    *("tcp_user_timeout", "socket_timeout", "command_timeout"),
    # The store has its own pool and detects a pooler by itself.
    *("pgbouncer", "pool_mode", "pool_timeout", "connection_limit", "supa", "workaround"),
    *("prepare_threshold", "prepared_statement_cache_size", "statement_cache_size"),
    *("async_fallback", "uselibpqcompat", "client_encoding", "load_balance_hosts"),
    *("sslcompression", "max_protocol_version", "encoding"),
    *("max_idle_connection_lifetime", "max_connection_lifetime"),
}
_LIBPQ = re.compile(
    r"(ssl|gss|krb|require|keepalives|oauth_|scram_)\w*|(min|max)_protocol_version|hostaddr|dbname"
    r"|user|password|passfile|service(file)?|options|(fallback_)?application_name|client_encoding"
    r"|channel_binding|tcp_user_timeout|replication|target_session_attrs|load_balance_hosts"
)
"""The options that libpq gets as they are; it refuses a misspelt one about security itself."""
_VERIFY = "verify the server with sslmode=verify-full&sslrootcert=system (or your CA file)"
_UNSUPPORTED: Mapping[str, tuple[tuple[str, ...], str]] = {
    "channel_binding": (("disable", "prefer"), _VERIFY),
    "gssencmode": (("disable", "prefer"), _VERIFY),
    "gssdelegation": (("0",), "use a role that needs no delegated credentials"),
    "require_auth": ((), _VERIFY),
    "requirepeer": ((), "restrict who may write to the socket's directory"),
    "sslaccept": (("accept_invalid_certs",), _VERIFY),
    "sslcertmode": (("allow",), "set or omit sslcert and sslkey"),
    "sslcrldir": ((), "name one file of revocation lists in sslcrl"),
    "sslsni": (("1",), "connect by IP address, which sends no server name"),
}
"""Security options that asyncpg lacks: the values that demand nothing, and the alternative."""
_SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
_SSL_ALIASES = {
    **dict.fromkeys(("true", "1", "on", "yes", "no-verify"), "require"),
    **dict.fromkeys(("false", "0", "off", "no"), "disable"),
}
_SESSION_ATTRS = ("any", "primary", "standby", "prefer-standby", "read-write", "read-only")
_LAST_PORT = 65535


@dataclass(frozen=True, slots=True, kw_only=True)
class ParsedUrl:
    """A URL's contents, in the form that asyncpg accepts."""

    base: str = field(repr=False)
    """The URL without hosts and options."""
    options: Mapping[str, str] = field(repr=False)
    hosts: tuple[tuple[str, int | None], ...]
    connect_timeout: float | None
    names_role: bool = False
    """Whether `target_session_attrs` is set, here or elsewhere."""

    @property
    def dsn(self) -> str:
        """The URL for asyncpg, which gets the hosts separately."""
        return f"{self.base}?{urlencode(self.options, errors='replace')}"


def parse_url(url: str, environ: Mapping[str, str]) -> ParsedUrl:
    """Parse the URL. Raises ValueError, with a message that repeats no part of a password."""
    match, pairs = _split(url)
    options = {name: value for name, value in _merge(pairs).items() if name not in _IGNORED}
    _pop_unsupported(options, environ)
    if options.get("target_session_attrs", "any") not in _SESSION_ATTRS:
        raise ValueError(f"target_session_attrs must be one of {', '.join(_SESSION_ATTRS)}")
    for name in {"host", "port"}.intersection(options):
        # SQLAlchemy repeats the option for each host.
        options[name] = ",".join(value for key, value in pairs if key == name)
    if fallback := options.pop("fallback_application_name", None):
        options.setdefault("application_name", fallback)
    _normalize_tls(options, pairs, environ)
    mode = options.get("sslmode", environ.get("PGSSLMODE"))
    if "sslrootcert" in options and mode in {"allow", "prefer"}:
        raise ValueError(f"sslmode={mode} ignores sslrootcert: set sslmode=verify-full instead")
    hosts = _pop_hosts(options, match["hosts"] or "", environ)
    timeout = _pop_timeout(options)
    # As in libpq, an option overrides the path; asyncpg would prefer the path.
    path = "" if options.keys() & {"dbname", "database"} else match["path"] or ""
    base = f"postgresql://{match['user'] or ''}{path}"
    return ParsedUrl(
        base=base,
        options=options,
        hosts=hosts,
        connect_timeout=timeout,
        names_role=names_role(options, environ),
    )


def libpq_options(url: str, environ: Mapping[str, str]) -> dict[str, str]:
    """Return the URL's options for psycopg and psycopg2, except `host` and `port`."""
    _, pairs = _split(url)
    given = _merge(pairs)
    _normalize_tls(given, pairs, environ)
    if given.get("sslaccept") in _UNSUPPORTED["sslaccept"][0]:
        del given["sslaccept"]
    if "database" in given:
        given["dbname"] = given.pop("database")
    timeout = _pop_timeout(given)
    options = {name: value for name, value in given.items() if _LIBPQ.fullmatch(name)}
    # asyncpg sends the others to the server as settings.
    for name in sorted(given.keys() - {*options, *_IGNORED, "host", "port"}):
        setting = re.sub(r"[\s\\]", r"\\\g<0>", f"{name}={given[name]}")
        earlier = options.get("options", environ.get("PGOPTIONS", ""))
        options["options"] = f"{earlier} -c {setting}".lstrip()
    if timeout:
        options["connect_timeout"] = str(math.ceil(timeout))
    return options


def names_role(options: Mapping[str, str], environ: Mapping[str, str]) -> bool:
    """Return whether `target_session_attrs` is set, in these options or elsewhere."""
    service = _service(options.get("service") or environ.get("PGSERVICE"), environ)
    return "target_session_attrs" in {*options, *service} or "PGTARGETSESSIONATTRS" in environ


def _split(url: str) -> tuple[re.Match[str], list[tuple[str, str]]]:
    match = _URL.fullmatch(url.strip())
    if match is None:
        raise ValueError("expected a URL such as postgresql://host:5432/database")
    pairs = []
    for name, value in parse_qsl(match["query"] or "", keep_blank_values=True):
        if name in {"search_path", "currentSchema"}:
            pairs.append(("search_path", value or '""'))  # asyncpg drops a blank value
        elif value:
            pairs.append((name, value))
    return match, pairs


def _merge(pairs: Sequence[tuple[str, str]]) -> dict[str, str]:
    """Of a repeated option, keep the last value, or the strictest if it is about security."""
    options = dict(pairs)
    for name, value in pairs:
        if name in _UNSUPPORTED and value.lower() not in _UNSUPPORTED[name][0]:
            options[name] = value
        elif name == "ssl_min_protocol_version":
            options[name] = max(options[name], value)
    return options


def _pop_unsupported(options: dict[str, str], environ: Mapping[str, str]) -> None:
    """Refuse a demand in the URL, the service file or the environment, in libpq's order."""
    service = _service(options.get("service") or environ.get("PGSERVICE"), environ)
    for name, (harmless, alternative) in _UNSUPPORTED.items():
        variable = variable_of(name)
        source = (
            "the URL" if name in options else "the service file" if name in service else variable
        )
        value = options.pop(name, None) or service.get(name) or environ.get(variable)
        if value and value.lower() not in harmless:
            raise ValueError(
                f"the store's client, asyncpg, cannot enforce {name}, which {source} sets: "
                f"remove it and {alternative}"
            )


def _service(name: str | None, environ: Mapping[str, str]) -> Mapping[str, str]:
    """Return the options of a service in libpq's service file, if it can be read."""
    if name:
        services = ConfigParser(interpolation=None, strict=False)
        with suppress(ConfigError, KeyError, ValueError, RuntimeError):
            services.read(environ.get("PGSERVICEFILE") or Path.home() / ".pg_service.conf")
            return services[name]
    return {}


def variable_of(option: str) -> str:
    """Return the environment variable from which libpq reads an option."""
    return f"PG{option.replace('_', '').upper()}"


def _normalize_tls(
    options: dict[str, str], pairs: Sequence[tuple[str, str]], environ: Mapping[str, str]
) -> None:
    """Replace all ways to ask for TLS with one `sslmode`, the strictest of them."""
    for name in ("requiressl", "ssl", "sslmode"):
        options.pop(name, None)
    modes = ["require" for name, value in pairs if name == "requiressl" and value != "0"]
    for name, value in pairs:
        if name in {"ssl", "sslmode"}:
            word = value.lower().replace("_", "-")
            modes.append(_SSL_ALIASES.get(word, word))
            if modes[-1] not in _SSL_MODES:
                raise ValueError(f"{name} must be one of {', '.join(_SSL_MODES)}")
    named = modes or "service" in options or environ.get("PGSSLMODE")
    if not named and environ.get("PGREQUIRESSL") == "1":
        modes.append("require")
    if not named and "sslrootcert" in options and "PGSERVICE" not in environ:
        modes.append("verify-ca")  # in its default mode, asyncpg would ignore the file
    inherited = "" if set(modes) == {"disable"} else environ.get("PGSSLROOTCERT")
    if options.get("sslrootcert", inherited) == "system":
        # Anyone can get a certificate from a public CA, so the host name has to be checked.
        options["sslrootcert"] = "system"
        modes.append("verify-full")
    if modes:
        options["sslmode"] = max(modes, key=_SSL_MODES.index)
    if "verify-full" in modes and not _has_own_authority(options, environ):
        options["sslrootcert"] = "system"


def _has_own_authority(options: Mapping[str, str], environ: Mapping[str, str]) -> bool:
    """Return whether a CA file is named, or is in libpq's default place."""
    service = _service(options.get("service") or environ.get("PGSERVICE"), environ)
    if "sslrootcert" in {*options, *service} or environ.get("PGSSLROOTCERT"):
        return True
    folder = f"{environ.get('APPDATA')}/postgresql" if os.name == "nt" else "~/.postgresql"
    # Unlike `Path`, these do not raise for a user without a readable home.
    return os.access(os.path.expanduser(f"{folder}/root.crt"), os.F_OK)  # noqa: PTH111


def _pop_timeout(options: dict[str, str]) -> float | None:
    text = options.pop("connect_timeout", options.pop("timeout", "0")).strip().removesuffix("s")
    if not re.fullmatch(r"-?[0-9]{1,6}(\.[0-9]+)?", text):
        raise ValueError("connect_timeout must be a number of seconds, such as 10")
    return float(text) if float(text) > 0 else None


def _pop_hosts(
    options: dict[str, str], authority: str, environ: Mapping[str, str]
) -> tuple[tuple[str, int | None], ...]:
    """Return hosts and ports. As in libpq, options come first and the environment last."""
    defaults = {} if "service" in options else environ
    written = [_split_host(unquote(one.strip())) for one in authority.split(",")]
    listed = options.pop("host", "") or ("" if written[0][0] else defaults.get("PGHOST", ""))
    if "hostaddr" in options:
        named = listed or written[0][0]
        if named and options.get("sslmode", environ.get("PGSSLMODE")) == "verify-full":
            raise ValueError("asyncpg cannot verify a host name with hostaddr: remove hostaddr")
        listed = options.pop("hostaddr")
    hosts = [_split_host(one) for one in listed.split(",")] if listed else written
    ports = options.pop("port", "") or ",".join(port for _, port in written)
    if not any(host for host, _ in hosts):
        if ports:
            options["port"] = str(_port(ports))
        return ()
    own = [port if listed else "" for _, port in hosts]
    sources = (own, _per_host(ports, len(hosts)), _per_host(defaults.get("PGPORT", ""), len(hosts)))
    return tuple(
        (host or "localhost", next((_port(port) for port in candidates if port), None))
        for (host, _), *candidates in zip(hosts, *sources, strict=True)
    )


def _per_host(ports: str, count: int) -> list[str]:
    each = ports.split(",")
    if len(each) not in {1, count}:
        raise ValueError(
            f"{len(each)} ports for {count} hosts: give one port, or one for each host"
        )
    return each if len(each) == count else each * count


def _split_host(text: str) -> tuple[str, str]:
    if text.startswith("["):
        host, _, port = text[1:].partition("]")
        return host, port.removeprefix(":")
    if text.count(":") != 1:  # a name, an IPv6 address, or the socket directory of Cloud SQL
        return text, ""
    host, _, port = text.partition(":")
    return (text, "") if host.startswith("/") and not port.isdigit() else (host, port)


def _port(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,5}", text) or int(text) > _LAST_PORT:
        raise ValueError(f"a port must be a number up to {_LAST_PORT}")
    return int(text)
