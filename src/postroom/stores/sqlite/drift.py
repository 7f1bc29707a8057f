"""Find schema drift in an SQLite file."""

from collections.abc import Sequence

from postroom.diagnostics import Problem
from postroom.stores.sql.drift import Column, Table, differences, expected_tables
from postroom.stores.sql.queries import Migration
from postroom.stores.sqlite.session import Session


def find_drift(session: Session, migrations: Sequence[Migration]) -> list[Problem]:
    """Return how the file differs from what the migrations create."""
    expected = expected_tables(*migrations)
    with session.reading():
        return list(differences(expected, {name: _table(session, name) for name in expected}))


def _table(session: Session, name: str) -> Table:
    indexes = dict(session.rows("catalog-indexes", name=name))
    columns = session.rows("catalog-columns", name=name)
    return Table(
        columns={column: Column(kind, bool(default)) for column, kind, default, _ in columns},
        keys=[
            [column for column, _, _, primary in columns if primary],
            *(key.split(",") for (key,) in session.rows("catalog-keys", name=name)),
        ],
        indexes=indexes,
    )
