from postroom import Backoff, RetryPolicy

INSTALLED_APPS = ["shop", "postroom.integrations.django", "django_tasks"]
DATABASES = {
    alias: {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": f"{alias}.db",
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 60},
    }
    for alias in ["default", "orders"]
}
USE_TZ = True
POSTROOM = {
    "databases": ["default", "orders"],
    "routes": [{"types": ["shop.*"], "consumers": ["billing"]}],
    "consumers": ["shop.tasks:billing"],
    "retention": {"sent": "3d"},
    "celery": "shop.tasks:celery",
}
BACKEND = "postroom.integrations.django.tasks.PostroomBackend"
TWICE = RetryPolicy(max_attempts=2, backoff=Backoff(initial="1ms"))
TASKS = {
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "mail"], "OPTIONS": {"retry": TWICE}},
    "atomic": {"BACKEND": BACKEND, "QUEUES": [], "OPTIONS": {"atomic": True}},
}
