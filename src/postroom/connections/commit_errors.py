"""Tell whether a `begin` is known to raise the error of a failed commit.

No probe can make a commit fail, so the commits of any other `begin` are looked up afterwards.
"""

SUPPRESSED = "the commit failed, and `begin` suppressed the error; let `begin` raise it"
_TRUSTED_PACKAGES = {
    *("postroom", "sqlalchemy", "django", "sqlite3", "aiosqlite"),
    *("psycopg", "psycopg2", "psycopg_pool", "asyncpg"),
    *("pymysql", "MySQLdb", "aiomysql", "asyncmy", "pyodbc", "pymssql", "aioodbc"),
}


def raises_commit_errors(block: object) -> bool:
    """Return whether this context manager, not yet entered, comes from a trusted package."""
    module = type(block).__module__
    if module == "contextlib":
        # `contextmanager` and `asynccontextmanager` only wrap the generator that commits.
        generator = getattr(block, "gen", None)
        frame = getattr(generator, "gi_frame", None) or getattr(generator, "ag_frame", None)
        module = "" if frame is None else frame.f_globals.get("__name__", "")
    return module.partition(".")[0] in _TRUSTED_PACKAGES
