"""Add the table in which failovers are recorded."""

from django.db import migrations

from postroom.integrations.django.operations import UpgradeTables


class Migration(migrations.Migration):
    """Changes no existing table."""

    atomic = False
    dependencies = (("postroom", "0003_positions"),)
    operations = (UpgradeTables(version=6),)
