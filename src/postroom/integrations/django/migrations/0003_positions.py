"""Add the table with the original positions of replayed messages."""

from django.db import migrations

from postroom.integrations.django.operations import UpgradeTables


class Migration(migrations.Migration):
    """Changes no existing table."""

    atomic = False
    dependencies = (("postroom", "0002_deadletter"),)
    operations = (UpgradeTables(version=5),)
