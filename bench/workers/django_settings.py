"""The settings of the workers that use Django."""

from psycopg.conninfo import conninfo_to_dict

from bench.workers.workload import CONSUMER, TYPE, setting

_options = conninfo_to_dict(setting("URL"))

INSTALLED_APPS = ["postroom.integrations.django"] if setting("WORKER") == "postroom" else []
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": _options.pop("dbname"),
        "OPTIONS": _options,
        "CONN_MAX_AGE": 600,
    }
}
POSTROOM = {"broker": "memory:", "routes": [{"types": [TYPE], "consumers": [CONSUMER]}]}
