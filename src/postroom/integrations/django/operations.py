"""The operations of the app's migrations."""

from django.core.management import CommandError
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.operations.base import Operation

from postroom.errors import PostroomError
from postroom.integrations.django.conf import databases
from postroom.integrations.django.tables import drop_tables, tables_of, upgrade_tables


class UpgradeTables(Operation):
    """Upgrades the tables to a version, in the databases that have an outbox.

    Its migration needs `atomic = False`, so that PostgreSQL can build indexes concurrently. Going
    backwards changes nothing; docs/upgrading.md says how to return to an older release.
    """

    def __init__(self, version: int) -> None:
        self.version = version

    def describe(self) -> str:
        """Return the line for `migrate --plan` and `sqlmigrate`."""
        return f"Bring Postroom's tables to version {self.version}"

    def state_forwards(self, app_label: str, state: object) -> None:
        """Do nothing: the tables have no models."""

    def database_forwards(
        self,
        app_label: str,  # noqa: ARG002
        schema_editor: BaseDatabaseSchemaEditor,
        *_: object,
        **__: object,
    ) -> None:
        """Run the missing steps, or print all of them for `sqlmigrate`."""
        alias = schema_editor.connection.alias
        if alias not in databases():
            return
        if not schema_editor.collect_sql:
            try:
                upgrade_tables(alias, self.version)
            except PostroomError as error:
                raise CommandError(str(error)) from error
            return
        for step in tables_of(alias).upgrade(self.version):
            schema_editor.execute(step.sql, None)

    def database_backwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, *_: object, **__: object
    ) -> None:
        """Keep the tables as they are."""


class CreateTables(UpgradeTables):
    """The first upgrade; going backwards drops the tables, unless messages would be lost."""

    def database_backwards(
        self,
        app_label: str,  # noqa: ARG002
        schema_editor: BaseDatabaseSchemaEditor,
        *_: object,
        **__: object,
    ) -> None:
        """Drop the tables, or print the statements for `sqlmigrate`."""
        connection = schema_editor.connection
        if connection.alias not in databases():
            return
        if schema_editor.collect_sql:
            # Only a script for PostgreSQL can check for unsent messages.
            for step in tables_of(connection.alias).drop(force=connection.vendor != "postgresql"):
                schema_editor.execute(step.sql, None)
            return
        try:
            drop_tables(connection.alias)
        except PostroomError as error:
            raise CommandError(str(error)) from error
