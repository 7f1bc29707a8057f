"""A Django backend with a tenant."""

from django.db.backends.postgresql import base


class DatabaseWrapper(base.DatabaseWrapper):
    """Keeps the schema on the connection object, as django-tenants does."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.schema_name = "public"
        self._setting_search_path = False

    def _cursor(self, name=None):
        cursor = super()._cursor(name)
        self._setting_search_path = True
        cursor.execute(f"set search_path = {self.schema_name}, public")
        self._setting_search_path = False
        return cursor
