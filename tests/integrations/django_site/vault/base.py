"""A database backend whose credentials are not in DATABASES."""

from importlib import import_module

from django.conf import settings


class DatabaseWrapper(import_module(f"{settings.VAULT_ENGINE}.base").DatabaseWrapper):
    def get_connection_params(self):
        return super().get_connection_params() | settings.VAULT
