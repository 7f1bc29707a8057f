"""Migrations that a later release could add, one of each allowed kind."""

from postroom.stores.sql.queries import Migration

KINDS = {
    "table": "create table {schema}postroom_note (\n    body text\n);\n",
    "column": "alter table {schema}postroom_outbox add column tenant text;\n",
    "index": (
        "create index {concurrently}postroom_outbox_type on {schema}postroom_outbox ({type});\n"
    ),
}


def add_future_migrations(store, kinds=tuple(KINDS)):
    """Turn the store into that of a later release; return the names of its new migrations."""
    postgresql = store.name == "postgresql"
    parts = {
        "schema": store._names.in_schema("") if postgresql else "",
        "concurrently": "concurrently " if postgresql else "",
        "type": "type(20)" if store.name == "mysql" else "type",  # MySQL indexes a prefix of text
    }
    added = [
        Migration(version=version, name=f"{version:04}_{kind}", sql=KINDS[kind].format(**parts))
        for version, kind in enumerate(kinds, store._migrations[-1].version + 1)
    ]
    store._migrations = (*store._migrations, *added)
    return [migration.name for migration in added]
