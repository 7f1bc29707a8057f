"""Add the tables of unique puts and periodic tasks."""

from django.db import migrations

from postroom.integrations.django.operations import UpgradeTables


class Migration(migrations.Migration):
    """Changes no existing table."""

    atomic = False
    dependencies = (("postroom", "0004_servers"),)
    operations = (UpgradeTables(version=7),)
