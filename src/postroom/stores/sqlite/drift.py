"""Find schema drift in an SQLite file."""

from collections.abc import Sequence

from postroom.diagnostics import Problem
from postroom.stores.drift import Column, Table, differences, expected_tables
from postroom.stores.queries import Migration
from postroom.stores.sqlite.work import Work


def find_drift(work: Work, migrations: Sequence[Migration]) -> list[Problem]:
    """Return how the file differs from what the migrations create."""
    expected = expected_tables(migrations)
    with work.reading():
        return list(differences(expected, {name: _table(work, name) for name in expected}))


def _table(work: Work, name: str) -> Table:
    indexes = dict(work.rows("catalog-indexes", name=name))
    columns = work.rows("catalog-columns", name=name)
    return Table(
        columns={column: Column(kind, bool(default)) for column, kind, default, _ in columns},
        keys=[
            [column for column, _, _, primary in columns if primary],
            *(key.split(",") for (key,) in work.rows("catalog-keys", name=name)),
        ],
        indexes=indexes,
    )
