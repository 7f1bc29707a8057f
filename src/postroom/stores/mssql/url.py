"""Parse a SQL Server URL, including the options of SQLAlchemy's pymssql and pyodbc URLs."""

import re
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from postroom.stores.polling.url_options import connect_timeout, unknown_option

_PORT = 1433
_EXAMPLE = "mssql://user@host/database"
_ENCRYPTION = ("require", "request", "off", "default")
_YES, _NO = {"yes", "true", "mandatory"}, {"no", "false", "optional"}
_OPTIONS = ("encryption", "encrypt", "trustservercertificate", "driver", "connect_timeout")
_ODBC_VERSION = re.compile(r"(?:odbc\W*driver|msodbcsql)\W*(\d+)")
"""In the name of Microsoft's driver, or in the path of its library."""
_VERIFIES_BY_DEFAULT = 18
_IGNORED = {"charset", "app", "longasmax", "mars_connection", "multisubnetfailover"}
"""Options of the application's URL that do not concern the store's connections."""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Url:
    """The parts of an `mssql://` URL."""

    server: str
    r"""`host:port` or `host\instance`."""
    host: str
    user: str
    password: str
    database: str
    encryption: str
    verifies: bool | None
    """Whether to verify the certificate; None leaves it to `ca file` in freetds.conf."""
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
    if re.search(r"[\s#;=\[\]]", host):
        raise ValueError("the host has a character that no host name has")
    host = "localhost" if host in {".", "(local)"} else host.lower()
    address = f"[{host}]" if ":" in host else host
    verifies = _verifies(options)
    # As in Microsoft's clients, a port takes precedence over an instance name.
    by_name = instance and not parts.port
    return Url(
        server=f"{address}\\{instance}" if by_name else f"{address}:{parts.port or _PORT}",
        host=host,
        user=unquote(parts.username),
        password=unquote(parts.password or ""),
        database=database,
        encryption=_encryption(options, verifies=bool(verifies)),
        verifies=verifies,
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


def _verifies(options: dict[str, str]) -> bool | None:
    """Return whether the URL's ODBC driver would verify the certificate; None if it is not said."""
    encrypt, trust = options.get("encrypt"), options.get("trustservercertificate")
    if encrypt == "strict":
        raise ValueError(
            "the store does not support Encrypt=strict (TDS 8): give the store a URL with "
            "Encrypt=yes, which verifies the certificate too"
        )
    if encrypt not in {None, *_YES, *_NO} or trust not in {None, *_YES, *_NO}:
        raise ValueError("Encrypt and TrustServerCertificate must be yes or no")
    if trust is not None:
        return trust in _NO
    if encrypt is not None:
        return True if encrypt in _YES else None
    version = _ODBC_VERSION.search(options.get("driver", ""))
    return True if version and int(version[1]) >= _VERIFIES_BY_DEFAULT else None


def _encryption(options: dict[str, str], *, verifies: bool) -> str:
    """Return pymssql's mode; of contradictory options, the strictest applies."""
    encrypt = options.get("encrypt")
    mode = options.get("encryption", "request" if encrypt in _NO else "require")
    if mode not in _ENCRYPTION:
        raise ValueError(f"encryption must be one of {', '.join(_ENCRYPTION)}")
    return "require" if verifies or encrypt in _YES else mode
