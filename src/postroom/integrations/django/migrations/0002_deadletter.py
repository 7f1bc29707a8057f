"""Declare the model of the admin's dead letters; it has no table."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """Runs no SQL. `migrate` then creates the model's permissions."""

    dependencies = (("postroom", "0001_initial"),)
    operations = (
        migrations.CreateModel(
            name="DeadLetter",
            fields=[
                ("reference", models.CharField(max_length=200, primary_key=True, serialize=False))
            ],
            options={
                "managed": False,
                "base_manager_name": "objects",
                "default_permissions": ("view", "replay", "discard"),
            },
        ),
    )
