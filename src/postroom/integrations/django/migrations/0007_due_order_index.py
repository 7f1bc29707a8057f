"""Add the index that has delayed messages in the order in which they become due."""

from django.db import migrations

from postroom.integrations.django.operations import UpgradeTables


class Migration(migrations.Migration):
    """Builds the index without blocking writers on PostgreSQL; MySQL already has it."""

    atomic = False
    dependencies = (("postroom", "0006_workers"),)
    operations = (UpgradeTables(version=9),)
