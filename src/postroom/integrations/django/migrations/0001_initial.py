"""Create Postroom's tables. A new version of them needs a new migration with `UpgradeTables`."""

from django.db import migrations

from postroom.integrations.django.operations import CreateTables


class Migration(migrations.Migration):
    """Keeps tables that `postroom init` has created, and adds what they lack."""

    atomic = False
    operations = (CreateTables(version=4),)
