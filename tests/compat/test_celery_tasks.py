"""Celery tasks that a release queued are published, and new ones are stored as before."""

import json
import time

import pytest

from postroom.integrations.celery import CeleryOutbox
from tests.compat import celery_tasks, data
from tests.compat.celery_tasks import OPTIONS, QUEUE, TASK
from tests.compat.recordings import (
    LAST_RELEASE,
    assert_compatible,
    differences,
    each_release_with_older_in_soak,
    load,
    restore_sqlite,
)


def take_published(celery):
    published = {}
    with celery.connection_for_read() as connection:
        while message := connection.default_channel.basic_get(QUEUE, no_ack=True):
            published[message.headers["id"]] = message
    return published


@each_release_with_older_in_soak("celery.sql")
async def test_released_tasks_are_published(release, tmp_path):
    path = restore_sqlite(release / "celery.sql", tmp_path)
    with celery_tasks.celery_app() as celery:
        # Kombu's memory transport drops a message if two threads create its queue at once.
        with celery.connection_for_write() as connection:
            celery.amqp.queues[QUEUE](connection.default_channel).declare()
        async with data.application(path, now=data.START + 2 * data.HOUR) as (app, begin):
            await data.consume_until(CeleryOutbox(app, celery, begin=begin).consumer)
        published = take_published(celery)

        assert published.keys() == OPTIONS.keys()
        for task_id, message in published.items():
            assert message.headers["task"] == TASK
            args, kwargs, _ = message.decode()
            assert celery.tasks[TASK](*args, **kwargs) == f"{task_id} to Köln"
    properties = published["scheduled"].properties
    assert properties["priority"] == 3
    remaining = celery_tasks.EXPIRES.timestamp() - time.time()
    assert int(properties["expiration"]) / 1000 == pytest.approx(remaining, abs=600)


def stable_publication(publication):
    """Leave out the options that depend on the version of Celery."""
    options = publication["options"]
    names = ("body", "content_type", "content_encoding", "exchange", "routing_key", "priority")
    return publication | {
        "options": {name: options.get(name) for name in names},
        "headers": {name: options["headers"].get(name) for name in ("task", "id", "compression")},
        "queues": [(queue["name"], queue["exchange"]["name"]) for queue in publication["queues"]],
        "expires": publication["expires"] and round(publication["expires"], -3),
    }


def stable(stored):
    payload = json.loads(stored["payload"])
    if "publish" in payload:
        payload["publish"] = [stable_publication(item) for item in payload["publish"]]
    if "eager" in payload:
        content_type, encoding, body = payload["eager"]
        call = {name: json.loads(body)[name] for name in ("task", "args", "kwargs", "options")}
        payload["eager"] = [content_type, encoding, call]
    return stored | {"id": None, "payload": payload}


async def test_tasks_are_stored_as_released(tmp_path):
    released = [stable(stored) for stored in load(LAST_RELEASE / "celery.json")]
    current = [stable(stored) for stored in await celery_tasks.fill(tmp_path / "store.db")]
    assert len(released) == len(OPTIONS)
    assert_compatible(differences(released, current))
