"""Check that a group receives its topics, and that the streams have space left."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from postroom._internal.patterns import is_pattern
from postroom.broker import APPLY
from postroom.brokers.nats.connection import NotPermitted
from postroom.brokers.nats.jetstream import JetStream, any_covers
from postroom.brokers.nats.layout import Layout, disagreement
from postroom.brokers.nats.mapping import is_subject
from postroom.brokers.nats.topology import (
    Names,
    TopologyOptions,
    add_filters,
    add_subjects,
    filters,
    stored_subjects,
)
from postroom.brokers.partitions import MOVE
from postroom.diagnostics import Problem
from postroom.errors import BrokerUnavailable, SettingsError

_REPAIRS = 5
_SETTLE = 0.2
"""Seconds before a repair is verified.

An update replaces the whole configuration, so a process that starts concurrently can overwrite it.
"""
_NEARLY_FULL = 0.8


async def check_subscription(
    api: JetStream,
    names: Names,
    group: str,
    topics: Sequence[str],
    *,
    repair: bool,
    options: TopologyOptions,
    partitions: int | None,
) -> list[Problem]:
    """Report topics that the group's filter or the stream lacks; with `repair`, add them first."""
    if problem := await disagreement(api, names, group, partitions):
        return [Problem(problem=problem, fix=MOVE)]
    # Partitions are extended in order, so the last one has a topic only if all have it.
    last = names.split(partitions)[-1]
    repairs, cause = _REPAIRS if repair else 0, ""
    while True:
        consumer = await api.consumer(names.stream, last.consumer(group))
        stream = await _stream(api, names) if consumer else None
        if consumer is None or stream is None:
            return []
        stored = stored_subjects(stream["config"])
        unstored = [topic for topic in topics if not any_covers(stored, topic)]
        received = filters(consumer["config"])
        subjects = stream["config"].get("subjects") or []
        needed = {one: last.subjects(one, laned=names.lanes(one) in subjects) for one in topics}
        missing = [
            topic
            for topic in topics
            if topic in unstored
            or not all(any_covers(received, subject) for subject in needed[topic])
            or (partitions and not any_covers(subjects, names.lanes(topic)))
        ]
        if not missing:
            return []
        valid = [topic for topic in missing if is_subject(topic)]
        if not repairs or not valid:
            problem = f"the group {group!r} does not receive {', '.join(missing)}{cause}"
            return [Problem(problem=problem, fix=APPLY)]
        repairs -= 1
        try:
            if partitions is None:
                wanted = [subject for topic in valid for subject in needed[topic]]
                await add_filters(api, names, consumer["config"], wanted)
                await add_subjects(api, stream["config"], [one for one in valid if one in unstored])
            else:
                await Layout(api, names, options, partitions).extend(group, valid)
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


def check_patterns(topics: Sequence[str]) -> list[Problem]:
    """Report patterns among the topics of a group in Postroom's own stream."""
    return [
        Problem(
            problem=f"the topic {topic} is a pattern, which NATS matches only in a named stream",
            fix="list the topics, or use Source(stream=..., topics=...)",
            advisory=True,
        )
        for topic in filter(is_pattern, topics)
    ]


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
