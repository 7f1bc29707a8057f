"""Build and parse a shop's broker URL: the server's URL plus the lab's options."""

from urllib.parse import parse_qs, urlencode, urlsplit, urlunsplit


def with_options(url: str, **options: str) -> str:
    """Return the URL with its query replaced by these options."""
    return f"{url.partition('?')[0]}?{urlencode(options)}"


def with_partitions(url: str, partitions: int) -> str:
    """Return a shop's URL with the option `partitions` added, unless that is 0."""
    return f"{url}&partitions={partitions}" if partitions else url


def split_options(url: str) -> tuple[str, dict[str, str]]:
    """Split a URL into the server's URL and the options."""
    server, _, query = url.partition("?")
    return server, {name: values[0] for name, values in parse_qs(query).items()}


def host_and_port(url: str, *, port: int) -> tuple[str, int]:
    """Return the URL's host and port; `port` is the default."""
    parts = urlsplit(url)
    return parts.hostname or "127.0.0.1", parts.port or port


def via_proxy(url: str, port: int) -> str:
    """Return the URL with its host and port replaced by a proxy on this loopback port."""
    parts = urlsplit(url)
    user, at, _ = parts.netloc.rpartition("@")
    return urlunsplit(parts._replace(netloc=f"{user}{at}127.0.0.1:{port}"))
