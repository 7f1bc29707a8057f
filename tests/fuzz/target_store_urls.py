"""A store URL is parsed, or refused with its documented error. Nothing connects."""

from contextlib import suppress

from postroom.drivers import open_store
from postroom.errors import SettingsError
from postroom.stores.postgresql.url import parse_url

SEEDS = [
    b"postgresql+asyncpg://u:p@a:1,[::1]:2/db?ssl=require&connect_timeout=3&schema=s",
    b"postgres:///db?host=/run&host=b&port=1,2&sslrootcert=system&channel_binding=prefer",
    b"sqlite:///shop.db?busy_timeout=2s&prefix=a_",
    b"sqlite:///~no-such-user/shop.db",
    b"postgresql://u:p@a:1,b/db?schema=s&prefix=p_&connections=2",
    b"memory:",
]


def check(data: bytes) -> None:
    url = data.decode(errors="surrogateescape")
    with suppress(SettingsError):
        # Any other scheme scans the installed packages, which is too slow for fuzzing.
        if url.startswith(("postgres:", "postgresql:", "sqlite:", "memory:")):
            open_store(url)
    with suppress(ValueError):
        assert parse_url(url, {}).dsn.startswith("postgresql://")
