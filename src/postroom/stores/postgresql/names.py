"""Apply the schema and prefix to table names, quoted so that any legal name works."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cache, lru_cache

from postroom.stores.sql.queries import Migration, load_migrations, load_queries

MIGRATION_LOCK = 5795975185870843756
"""The advisory lock for migrations. All schemas share it, which at worst makes one wait."""

_PACKAGE = "postroom.stores.postgresql"
_CREATED = re.compile(r"^create (?:table|sequence|domain|function) postroom_(\w+)", re.MULTILINE)
_LONGEST_NAME = "outbox_expires_at_check"
_LIMIT = 63
"""The longest identifier in bytes; PostgreSQL truncates longer ones without an error."""


@dataclass(frozen=True, slots=True)
class Names:
    """The schema (None to use the search path) and the table prefix."""

    schema: str | None
    prefix: str

    def __post_init__(self) -> None:
        """Reject names that PostgreSQL would refuse or truncate."""
        if len((self.prefix + _LONGEST_NAME).encode()) > _LIMIT:
            raise ValueError(
                f"table prefix {self.prefix!r} is too long for names of {_LIMIT} bytes"
            )
        if self.schema is None:
            return
        if not self.schema or "\0" in self.schema or len(self.schema.encode()) > _LIMIT:
            raise ValueError(f"schema {self.schema!r} must have 1 to {_LIMIT} bytes and no NUL")

    def quoted(self, name: str) -> str:
        """Return the table's name for use in SQL, with the prefix and any quoted schema."""
        return self.in_schema(self.prefix + name)

    def in_schema(self, name: str) -> str:
        """Return the name, which has the prefix already, with any quoted schema."""
        return name if self.schema is None else f"{identifier(self.schema)}.{name}"

    def qualified(self, sql: str) -> str:
        """Return the SQL with every Postroom object name qualified by the schema."""
        if self.schema is None:
            return sql
        objects = _objects()
        # Starting the pattern with the literal prefix makes the search ten times as fast.
        table = re.compile(rf"{self.prefix}(?<![\w.]{self.prefix})(?:{objects})(?!\w)")
        schema = identifier(self.schema)
        in_text = schema.replace("'", "''")

        def qualify(match: re.Match[str]) -> str:
            quoted = sql[match.start() - 1 : match.start()] == "'"
            return f"{in_text if quoted else schema}.{match[0]}"

        return table.sub(qualify, sql)


@lru_cache(maxsize=128)
def queries(names: Names) -> Mapping[str, str]:
    """Return all queries by name, ready to run.

    Cached, because this takes milliseconds and a program may create a store for each request.
    """
    plain = load_queries(_PACKAGE, names.prefix)
    return {name: names.qualified(sql) for name, sql in plain.items()}


@lru_cache(maxsize=128)
def migrations(names: Names) -> tuple[Migration, ...]:
    """Return all migrations in order."""
    return tuple(
        replace(one, sql=names.qualified(one.sql))
        for one in load_migrations(_PACKAGE, names.prefix)
    )


def identifier(name: str) -> str:
    """Return the name as a quoted identifier."""
    return '"' + name.replace('"', '""') + '"'


@cache
def _objects() -> str:
    """Return a pattern for the names, without prefix, of all objects that SQL must qualify."""
    sql = "\n".join(one.sql for one in load_migrations(_PACKAGE, "postroom_"))
    return "|".join(_CREATED.findall(sql))
