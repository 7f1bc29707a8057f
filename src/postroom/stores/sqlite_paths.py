"""Tell an application's SQLite file from an in-memory database, which gets a placeholder."""

import re
import sys
from urllib.parse import unquote, urlsplit

IN_MEMORY_PATH = "/in-memory-database/postroom.db"
IN_MEMORY = f"sqlite:///{IN_MEMORY_PATH}"
"""A store URL that is enough to build statements, but cannot be opened."""
CANNOT_OPEN = (
    "Postroom opens its own connections, which cannot see an in-memory SQLite database: "
    'use a file, in tests f"sqlite:///{tmp_path}/test.db"'
)


def path_of_uri(uri: str) -> str:
    """Return the path in a `file:` URI of SQLite; empty with `mode=memory`."""
    parts = urlsplit(uri)
    path = "" if "mode=memory" in parts.query else unquote(parts.path)
    return re.sub(r"^/(?=[A-Za-z]:)", "", path) if sys.platform == "win32" else path
