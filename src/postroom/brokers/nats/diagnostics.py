"""Check that a group receives its topics, and that the streams have space left."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from postroom.broker import APPLY
from postroom.brokers.nats.connection import NotPermitted
from postroom.brokers.nats.jetstream import JetStream, any_covers
from postroom.brokers.nats.mapping import is_subject
from postroom.brokers.nats.topology import Names, add_filters, add_subjects, filters
from postroom.diagnostics import Problem
from postroom.errors import BrokerUnavailable, SettingsError

_REPAIRS = 5
_SETTLE = 0.2
"""Seconds before a repair is verified.

An update replaces the whole configuration, so a process that starts concurrently can overwrite it.
"""
_NEARLY_FULL = 0.8


async def check_subscription(
    api: JetStream, names: Names, group: str, topics: Sequence[str], *, repair: bool
) -> list[Problem]:
    """Report topics that the group's filter or the stream lacks; with `repair`, add them first."""
    repairs, cause = _REPAIRS if repair else 0, ""
    while True:
        consumer = await api.consumer(names.stream, names.consumer(group))
        stream = await _stream(api, names) if consumer else None
        if consumer is None or stream is None:
            return []
        unstored = [topic for topic in topics if not _stores(stream["config"], topic)]
        received = filters(consumer["config"])
        missing = [
            topic for topic in topics if topic in unstored or not any_covers(received, topic)
        ]
        if not missing:
            return []
        valid = [topic for topic in missing if is_subject(topic)]
        if not repairs or not valid:
            problem = f"the group {group!r} does not receive {', '.join(missing)}{cause}"
            return [Problem(problem=problem, fix=APPLY)]
        repairs -= 1
        try:
            await add_filters(api, names, consumer["config"], valid)
            await add_subjects(api, stream["config"], [one for one in valid if one in unstored])
        except (BrokerUnavailable, SettingsError) as error:
            repairs, cause = 0, f", and the subscription could not be extended: {error.reason}"
        else:
            await asyncio.sleep(_SETTLE)


async def _stream(api: JetStream, names: Names) -> Mapping[str, Any] | None:
    try:
        return await api.stream(names.stream)
    except NotPermitted:
        # Consuming does not need this permission, and the relay reports a missing subject.
        return {"config": {"subjects": [">"]}}


def _stores(config: Mapping[str, Any], topic: str) -> bool:
    # These can put any subject into the stream.
    indirect = any(config.get(name) for name in ("mirror", "sources", "subject_transform"))
    return indirect or any_covers(config.get("subjects") or [], topic)


async def check_space(api: JetStream, names: Names) -> list[Problem]:
    """Report streams that will soon refuse messages because of `max_bytes`."""
    problems = []
    for name, fix in (
        (names.stream, "raise the stream's max_bytes, or set its max_age to delete old messages"),
        (names.dead, "raise the stream's max_bytes, or replay or discard dead letters"),
    ):
        try:
            found = await api.stream(name)
        except NotPermitted:
            continue
        if found is None or found["config"].get("discard") != "new":
            continue
        used, limit = found["state"]["bytes"], found["config"].get("max_bytes", -1)
        if 0 < limit * _NEARLY_FULL <= used:
            problem = f"the stream {name!r} uses {used} of {limit} bytes and refuses more when full"
            problems.append(Problem(problem=problem, fix=fix))
    return problems
