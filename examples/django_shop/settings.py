"""Settings for a local run; the database and the broker are files in the working directory."""

DEBUG = True
SECRET_KEY = "for this example only"  # noqa: S105
INSTALLED_APPS = ["shop", "postroom.integrations.django"]
ROOT_URLCONF = "shop.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "shop.db",
        "OPTIONS": {"transaction_mode": "IMMEDIATE"},
    }
}
POSTROOM = {"broker": "sqlite:///broker.db", "consumers": ["shop.consumers:billing"]}
