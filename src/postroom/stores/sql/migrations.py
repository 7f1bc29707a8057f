"""Check the schema version of an SQL store."""

from collections.abc import Sequence

from postroom.errors import SchemaMismatch
from postroom.stores.sql.queries import Migration


def check_version(found: int, migrations: Sequence[Migration], place: object) -> None:
    """Raise SchemaMismatch, naming the fix, unless the tables have the required version."""
    wanted = migrations[-1].version
    if found == 0:
        raise SchemaMismatch(f"{place} has no Postroom tables yet: run `postroom init`")
    if found < wanted:
        raise SchemaMismatch(
            f"the tables in {place} have version {found}, this Postroom needs {wanted}: "
            "run `postroom init`"
        )
    check_not_newer(found, migrations, place)


def check_not_newer(found: int, migrations: Sequence[Migration], place: object) -> None:
    """Raise SchemaMismatch if a newer Postroom created or migrated the tables."""
    wanted = migrations[-1].version
    if found > wanted:
        raise SchemaMismatch(
            f"the tables in {place} have version {found}, newer than this Postroom, which knows "
            f"{wanted}: upgrade Postroom"
        )
