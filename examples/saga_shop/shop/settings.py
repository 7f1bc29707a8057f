"""The shop's own settings, from the environment."""

import os
from datetime import timedelta

MODULES = ("ordering", "stock", "payment", "shipping")
DATABASE = os.environ.get("SHOP_DATABASE", "")
ORDER_TIMEOUT = timedelta(seconds=float(os.environ.get("SHOP_TIMEOUT_SECONDS", "10")))

if DATABASE and not DATABASE.startswith(("postgresql://", "postgres://")):
    raise SystemExit("SHOP_DATABASE must start with postgresql://; unset it to use SQLite")


def outbox_urls() -> dict[str, str]:
    """Return each module's store: a PostgreSQL schema, or else an SQLite file."""
    if not DATABASE:
        return {name: f"sqlite:///{name}.db" for name in MODULES}
    separator = "&" if "?" in DATABASE else "?"
    return {name: f"{DATABASE}{separator}schema={name}" for name in MODULES}
