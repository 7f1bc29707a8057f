"""A Django backend with a tenant."""

from django.db.backends.postgresql import base


class DatabaseWrapper(base.DatabaseWrapper):
    """Keeps the schema on the connection object, as django-tenants does."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.schema_name = "public"
