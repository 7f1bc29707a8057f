from postroom import RetryPolicy

CONTRIB = [f"django.contrib.{name}" for name in ["admin", "auth", "contenttypes", "messages"]]
INSTALLED_APPS = [*CONTRIB, "shop", "broken", "postroom.integrations.django", "django_tasks"]
SECRET_KEY = "for this program only"  # noqa: S105
DATABASES = {
    alias: {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": f"{alias}.db",
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 60},
    }
    for alias in ["default", "orders"]
}
USE_TZ = True
TIME_ZONE = "Europe/Berlin"
POSTROOM = {
    "databases": ["default", "orders"],
    "routes": [
        {"name": "local", "types": ["shop.*"], "consumers": ["billing", "mail"]},
        {"consumers": ["audit"]},
    ],
    "consumers": ["shop.tasks:billing"],
}
BACKEND = "postroom.integrations.django.tasks.PostroomBackend"
ONCE = RetryPolicy(max_attempts=1)
TASKS = {
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "mail"], "OPTIONS": {"retry": ONCE}},
    "atomic": {
        "BACKEND": BACKEND,
        "OPTIONS": {"atomic": True, "database": "orders", "retry": ONCE},
    },
}
