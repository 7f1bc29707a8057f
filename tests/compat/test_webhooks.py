"""Webhooks that a release stored are sent or handled once, and new ones are stored as before."""

import hmac
import re
from base64 import b64encode

import pytest

from tests.compat import data, webhooks
from tests.compat.recordings import (
    LAST_RELEASE,
    assert_compatible,
    differences,
    each_release_with_older_in_soak,
    load,
    releases_with,
    restore_sqlite,
)


@each_release_with_older_in_soak("webhooks.sql")
async def test_released_outgoing_webhooks_are_signed_and_sent_in_order(release, tmp_path):
    stored = load(release / "webhooks.json")["stored"]
    queued = [message for message in stored if message["route"] == "inbox:webhooks"]
    requests = []
    async with data.application(restore_sqlite(release / "webhooks.sql", tmp_path)) as (app, begin):
        await data.consume_until(webhooks.sender(app, begin, requests).consumer)

    assert len(requests) == len(queued) == 2
    for request, message in zip(requests, queued, strict=True):
        assert (request.method, request.url) == ("POST", webhooks.ENDPOINT.url)
        assert request.content.decode() == message["payload"]
        assert request.headers["content-type"] == "application/json"
        assert request.headers["webhook-id"] == message["id"]
        signed = f"{message['id']}.{request.headers['webhook-timestamp']}.{message['payload']}"
        signature = b64encode(hmac.digest(webhooks.KEY, signed.encode(), "sha256")).decode()
        assert request.headers["webhook-signature"] == f"v1,{signature}"


@each_release_with_older_in_soak("webhooks.sql")
@pytest.mark.parametrize("scheme", webhooks.VERIFIERS)
async def test_webhooks_that_a_release_received_take_effect_once(release, scheme, tmp_path):
    requests = load(release / "webhooks.json")["received"][scheme]
    handled = []
    async with data.application(restore_sqlite(release / "webhooks.sql", tmp_path)) as (app, begin):
        receiver = webhooks.receiver(app, begin, scheme, handled)
        await data.consume_until(receiver.consumer)
        assert handled == ["pending"]

        for request in (requests["old"], requests["pending"]):
            assert webhooks.post(receiver, request) == 200
        assert webhooks.post(receiver, webhooks.signed_request(scheme, "new")) == 200
        await data.consume_until(receiver.consumer)
    assert handled == ["pending", "new"]


@pytest.mark.parametrize(
    "release",
    [
        pytest.param(release, id=release.name)
        for release in releases_with("webhooks.json")
        if "ids and first bodies" in load(release / "webhooks.json")
    ],
)
async def test_another_body_under_a_released_github_id_is_no_duplicate(release, tmp_path):
    handled = []
    request = webhooks.signed_request("github", "old", city="Zürich")
    async with data.application(restore_sqlite(release / "webhooks.sql", tmp_path)) as (app, begin):
        receiver = webhooks.receiver(app, begin, "github", handled)
        assert webhooks.post(receiver, request) == 200
        await data.consume_until(receiver.consumer)

    assert sorted(handled) == ["old", "pending"]


def stable(recording):
    """An outgoing webhook has a new id, and the time of its put."""

    def without_id_and_time(message):
        if message["route"] != "inbox:webhooks":
            return message
        payload = re.sub(r'(?<="timestamp": ")[\d-]+T[\d:.]+', "TIME", message["payload"])
        return message | {"id": None, "payload": payload}

    return recording | {"stored": [without_id_and_time(row) for row in recording["stored"]]}


async def test_webhooks_are_signed_and_stored_as_released(tmp_path):
    current = await webhooks.fill(tmp_path / "store.db")
    assert_compatible(differences(stable(load(LAST_RELEASE / "webhooks.json")), stable(current)))
