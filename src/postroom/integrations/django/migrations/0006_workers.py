"""Add the tables of workers and of requests to cancel."""

from django.db import migrations

from postroom.integrations.django.operations import UpgradeTables


class Migration(migrations.Migration):
    """Changes no existing table."""

    atomic = False
    dependencies = (("postroom", "0005_unique_and_schedules"),)
    operations = (UpgradeTables(version=8),)
