"""Give pauses, prunes and other records their own tables, and convert the older ones."""

from django.db import migrations

from postroom.integrations.django.operations import UpgradeTables


class Migration(migrations.Migration):
    """Fails while older relays or workers are alive; producers can keep running."""

    atomic = False
    dependencies = (("postroom", "0007_due_order_index"),)
    operations = (UpgradeTables(version=10),)
