"""A webhook endpoint; it is here because the settings list such endpoints."""

from dataclasses import dataclass, field
from urllib.parse import urlsplit

from postroom._internal.patterns import check_globs


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Where webhooks go. Only its name is stored; the rest is looked up for each request."""

    name: str
    url: str = field(repr=False)
    secret: str | None = field(default=None, repr=False)
    """`whsec_...`; during a rotation, several with spaces between them."""
    secret_env: str | None = field(default=None, kw_only=True)
    """The environment variable that has `secret`."""
    types: tuple[str, ...] = field(default=("*",), kw_only=True)
    """The names or patterns of the types that it gets."""
    concurrency: int = field(default=1, kw_only=True)
    """How many requests it may get at once; above 1, its webhooks have no order."""

    def __post_init__(self) -> None:
        """Reject an incomplete endpoint, without showing its URL or secret."""
        if not (self.name and isinstance(self.name, str)):
            raise ValueError("a webhook endpoint needs a name, as a string")
        if not is_http(self.url):
            raise ValueError(f"endpoint {self.name!r} needs a url such as https://example.com/hook")
        if bool(self.secret) == bool(self.secret_env):
            raise ValueError(f"endpoint {self.name!r} needs either secret or secret_env")
        if isinstance(self.types, str):
            raise TypeError(f"types must be a tuple, such as ({self.types!r},)")
        check_globs(f"endpoint {self.name}", self.types)
        if not isinstance(self.concurrency, int) or self.concurrency < 1:
            raise ValueError(f"endpoint {self.name!r} needs a concurrency of 1 or more")


def is_http(url: object) -> bool:
    """Return whether it is an HTTP or HTTPS URL with a host."""
    try:
        parts = urlsplit(url if isinstance(url, str) else "")
        return parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
