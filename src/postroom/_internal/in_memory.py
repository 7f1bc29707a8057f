"""The placeholder for an application's in-memory SQLite database."""

IN_MEMORY_PATH = "/in-memory-database/postroom.db"
IN_MEMORY = f"sqlite:///{IN_MEMORY_PATH}"
"""A store URL that is enough to build statements, but cannot be opened."""
CANNOT_OPEN = (
    "Postroom opens its own connections, which cannot see an in-memory SQLite database: "
    'use a file, in tests f"sqlite:///{tmp_path}/test.db"'
)
