"""The Django app keeps its migrations, runs a release's tasks, and stores new ones as before."""

import json
from datetime import datetime

from tests.compat import django_queue
from tests.compat.recordings import (
    assert_compatible,
    differences,
    each_release_with_older_in_soak,
    load,
    missing,
    releases_with,
    restore_sqlite,
)


def stable(stored):
    payload = json.loads(stored["payload"])
    payload["enqueued_at"] = datetime.fromisoformat(payload["enqueued_at"]).tzname()
    return stored | {"id": None, "payload": payload}


@each_release_with_older_in_soak("django-tasks.sql")
def test_its_migrations_stay_and_its_tasks_run_and_are_stored_as_released(release, tmp_path):
    """One test, because it starts a process."""
    released = load(release / "django-tasks.json")
    ids = {json.loads(stored["payload"])["args"][0]: stored["id"] for stored in released}

    report = django_queue.run_and_enqueue(restore_sqlite(release / "django-tasks.sql", tmp_path))

    for recording in releases_with("django.json"):
        assert_compatible(missing(load(recording / "django.json"), report["names"]))
    assert sorted(report["calls"], key=lambda call: call["order"]) == [
        {"id": ids[1], "queue": "default", "order": 1, "city": "Köln"},
        {"id": ids[2], "queue": "mail", "order": 2, "city": "Zürich"},
        {"id": ids[3], "queue": "default", "order": 3, "city": "注文"},
    ]
    assert_compatible(differences([*map(stable, released)], [*map(stable, report["stored"])]))
    if release in releases_with("django-calls.json"):
        assert report["refunds"] == [["RuntimeError: declined Decimal('9.90') for 4", 4, "9.90"]]
        assert_compatible(differences(load(release / "django-calls.json"), report["deferred"]))
