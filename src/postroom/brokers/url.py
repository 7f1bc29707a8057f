"""Parse broker URLs into servers, credentials, path and query.

`urlsplit` alone cannot read a cluster's list of servers, and its errors quote a port. No error here
quotes any part of a URL, because in a malformed one any part may belong to the password.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import ClassVar, Self
from urllib.parse import unquote, urlsplit

_WITH_PATH = re.compile(r"([^:]*)://([^/?#]*@)?([^/?#]*)([^?]*)(.*)", re.DOTALL)
_WITHOUT_PATH = re.compile(r"([^:]*)://(.*@)?(.*?)(/?)()", re.DOTALL)
_SERVER = re.compile(r"(\[[^\[\]/?#\s]+\]|[^\[\]/?#:\s]+)(?::([0-9]{1,5}))?")
_MAX_PORT = 65_535
_BAD_SERVER = f"each server needs a host, and its port must be from 1 to {_MAX_PORT}"


@dataclass(frozen=True, kw_only=True)
class BrokerUrl:
    """The parts of a broker's URL. Each driver declares its syntax in a subclass."""

    PORTS: ClassVar[Mapping[str, int]]
    """The supported schemes, each with its default port."""
    TLS_SCHEMES: ClassVar[Collection[str]]
    EXAMPLE: ClassVar[str]
    """A valid URL, for error messages."""
    HAS_PATH: ClassVar[bool] = False
    """Whether a path and a query may follow. If not, credentials may contain `/`, `?` and `#`."""
    SEPARATOR: ClassVar[re.Pattern[str] | None] = re.compile(r", *(?=[A-Za-z+]+://)")
    """What separates the URLs of a cluster; None if the driver uses only one server."""

    servers: tuple[str, ...]
    """Each as `host:port`, with an IPv6 address in brackets."""
    secure: bool
    username: str | None = None
    password: str | None = field(default=None, repr=False)
    path: str = ""
    query: str = field(default="", repr=False)

    @property
    def place(self) -> str:
        """Hosts and ports, safe to print."""
        return ",".join(self.servers)

    @property
    def host(self) -> str:
        """The host of the first server, without the brackets of an IPv6 address."""
        host = self.servers[0].rpartition(":")[0]
        return host[1:-1] if ":" in host else host

    @property
    def port(self) -> int:
        """The port of the first server."""
        return int(self.servers[0].rpartition(":")[2])

    @property
    def nodes(self) -> tuple[Self, ...]:
        """One URL for each server, in the order given."""
        return tuple(replace(self, servers=(server,)) for server in self.servers)

    @classmethod
    def split(cls, text: str) -> Self:
        """Parse a URL; a cluster is `scheme://one,two` or a list of URLs. Raises ValueError."""
        if cls.SEPARATOR is None:
            return cls._standard(text)
        scheme, credentials, hosts, path, query = cls._merge(cls.SEPARATOR.split(text))
        first, *others = names = [name.strip(" ") for name in hosts.split(",")]
        if cls.HAS_PATH:
            url = cls._standard(f"{scheme}://{credentials}{first}{path}{query}")
            more = (cls._standard(f"{scheme}://{name}").servers[0] for name in others)
            return replace(url, servers=(*url.servers, *more))
        username, colon, password = map(unquote, credentials[:-1].partition(":"))
        return cls(
            servers=tuple(cls._server(name, cls.PORTS[scheme]) for name in names),
            secure=scheme in cls.TLS_SCHEMES,
            username=username if credentials else None,
            password=password if colon else None,
        )

    @classmethod
    def merged(cls, text: str) -> str:
        """Turn a list of URLs into one URL with a list of hosts. Raises ValueError."""
        urls = cls.SEPARATOR.split(text) if cls.SEPARATOR else [text]
        return text if len(urls) == 1 else "{}://{}{}{}{}".format(*cls._merge(urls))

    @classmethod
    def invalid(cls, cause: str) -> ValueError:
        """Return the error for a malformed URL, with an example of a valid one."""
        return ValueError(
            f"invalid URL: {cause}; write it as in {cls.EXAMPLE} "
            "(write / in a name or password as %2F, an at sign as %40)"
        )

    @classmethod
    def _merge(cls, urls: list[str]) -> tuple[str, ...]:
        """Return scheme, credentials, hosts, path and query, with their `@`, `/` and `?`.

        The hosts are joined. Any other part may be omitted from a URL, but must not differ.
        """
        parts = []
        for url in urls:
            if (match := (_WITH_PATH if cls.HAS_PATH else _WITHOUT_PATH).fullmatch(url)) is None:
                raise cls._wrong_scheme()
            parts.append(match.groups(""))
        schemes, credentials, hosts, paths, queries = zip(*parts, strict=True)
        if not cls.HAS_PATH:
            used = {scheme.lower() for scheme in schemes}
            if not used.issubset(cls.PORTS):
                raise cls._wrong_scheme()
            # One TLS scheme in the list requires TLS of all servers.
            schemes = tuple(used.intersection(cls.TLS_SCHEMES) or used)
        return (
            _common("scheme", schemes),
            _common("credentials", credentials),
            ",".join(hosts),
            _common("path", paths),
            _common("options", queries),
        )

    @classmethod
    def _standard(cls, text: str) -> Self:
        """Parse a URL with one server, by the rules of RFC 3986."""
        try:
            parts = urlsplit(text)
            host, port = parts.hostname, parts.port
        except ValueError:
            raise cls.invalid(_BAD_SERVER) from None  # Python's error quotes the URL
        if parts.scheme not in cls.PORTS:
            raise cls._wrong_scheme()
        if parts.fragment:
            raise cls.invalid("a # must be written as %23")
        if not host:
            raise cls.invalid(_BAD_SERVER)
        host = f"[{host}]" if ":" in host else host
        return cls(
            servers=(f"{host}:{port or cls.PORTS[parts.scheme]}",),
            secure=parts.scheme in cls.TLS_SCHEMES,
            username=parts.username and unquote(parts.username),
            password=parts.password and unquote(parts.password),
            path=parts.path,
            query=parts.query,
        )

    @classmethod
    def _server(cls, name: str, default_port: int) -> str:
        match = _SERVER.fullmatch(name)
        if not (match and name.isprintable() and 0 < int(match[2] or default_port) <= _MAX_PORT):
            raise cls.invalid(f"{_BAD_SERVER}, with nothing after it")
        return name if match[2] else f"{name}:{default_port}"

    @classmethod
    def _wrong_scheme(cls) -> ValueError:
        return cls.invalid(f"the scheme must be one of {', '.join(cls.PORTS)}")


def _common(name: str, values: Collection[str]) -> str:
    given = set(values) - {"", "/"}
    if len(given) > 1:
        raise ValueError(f"the URLs of a cluster must have the same {name}")
    return "".join(given)
