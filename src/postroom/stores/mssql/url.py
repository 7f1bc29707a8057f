"""Parse a SQL Server URL, including the options of SQLAlchemy's pymssql and pyodbc URLs."""

from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from postroom.stores.polling.url_options import connect_timeout, unknown_option

_PORT = 1433
_EXAMPLE = "mssql://user@host/database"
_ENCRYPTION = ("require", "request", "off", "default")
_YES, _NO = {"yes", "true", "mandatory"}, {"no", "false", "optional"}
_OPTIONS = ("encryption", "encrypt", "trustservercertificate", "connect_timeout")
_IGNORED = {"driver", "charset", "app", "longasmax", "mars_connection", "multisubnetfailover"}
"""Options of the application's URL that do not concern the store's connections."""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Url:
    """The parts of an `mssql://` URL."""

    server: str
    r"""`host:port` or `host\instance`."""
    user: str
    password: str
    database: str
    encryption: str
    connect_timeout: float | None

    def arguments(self) -> dict[str, Any]:
        """Return the arguments of pymssql's `connect`, except the password."""
        return {
            "server": self.server,
            "user": self.user,
            "database": self.database,
            "encryption": self.encryption,
            "tds_version": "7.4",
            "appname": "postroom",
        }


def parse(url: str) -> Url:
    """Parse the URL; raise ValueError, naming the fix, if it cannot be used."""
    parts = urlsplit(url)
    options = _options(parts.query)
    database = unquote(parts.path.removeprefix("/"))
    if not (parts.username and parts.hostname and database):
        raise ValueError(f"name a user, a host and a database, as in {_EXAMPLE}")
    if "," in parts.netloc.rpartition("@")[2]:
        raise ValueError("name one host, such as a listener, and write its port as host:port")
    host, _, instance = unquote(parts.hostname).partition("\\")
    host = f"[{host}]" if ":" in host else host
    # As in Microsoft's clients, a port takes precedence over an instance name.
    by_name = instance and not parts.port
    return Url(
        server=f"{host}\\{instance}" if by_name else f"{host}:{parts.port or _PORT}",
        user=unquote(parts.username),
        password=unquote(parts.password or ""),
        database=database,
        encryption=_encryption(options),
        connect_timeout=connect_timeout(options.get("connect_timeout")),
    )


def _options(query: str) -> dict[str, str]:
    options: dict[str, str] = {}
    for given, value in parse_qsl(query):
        name = given.lower()
        if name in _OPTIONS:
            if name != "connect_timeout" and options.get(name, value.lower()) != value.lower():
                raise ValueError(f"the URL has different values of {given}: keep one")
            options[name] = value.lower()
        elif name == "odbc_connect":
            raise ValueError(f"the store does not use ODBC: write the URL as {_EXAMPLE}")
        elif name not in _IGNORED:
            known = (*_OPTIONS, "prefix", "connections", "poll_interval")
            raise unknown_option(given, name, known)
    return options


def _encryption(options: dict[str, str]) -> str:
    """Return pymssql's mode; refuse ODBC options that ask for a check which it would not make."""
    encrypt, trust = options.get("encrypt"), options.get("trustservercertificate")
    if encrypt not in {None, "strict", *_YES, *_NO} or trust not in {None, *_YES, *_NO}:
        raise ValueError("Encrypt and TrustServerCertificate must be yes or no")
    if encrypt == "strict" or trust in _NO or (encrypt in _YES and trust is None):
        raise ValueError(
            "pymssql verifies the server's certificate only if freetds.conf sets `ca file`: set "
            "that and replace Encrypt and TrustServerCertificate with encryption=require, or "
            "accept any certificate with Encrypt=yes&TrustServerCertificate=yes"
        )
    mode = options.get("encryption", "request" if encrypt in _NO else "require")
    if mode not in _ENCRYPTION:
        raise ValueError(f"encryption must be one of {', '.join(_ENCRYPTION)}")
    return "require" if encrypt in _YES else mode
