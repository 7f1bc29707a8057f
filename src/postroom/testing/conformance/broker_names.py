"""Test that similar, long and many names of groups, topics and messages are kept apart."""

from collections.abc import Sequence

import pytest

from postroom.codecs.validation import MAX_ID_BYTES
from postroom.errors import BrokerError, RefusedForGood, SettingsError
from postroom.testing.conformance.broker_stage import (
    QUIET,
    BrokerHooks,
    Stage,
    ids_of,
    receive,
    receive_all,
    receive_any,
)

_MANY = 12
"""More than the ten entries that many requests and filters of cloud services take."""
_TENANTS = ("billing@east", "billing@west", "billing")
_GROUPS = {
    "tenants": _TENANTS,
    "many": tuple(f"billing{number}" for number in range(_MANY)),
    "punctuation": ("mail.out", "mail-out", "mail.in"),
    "long": (f"{'g' * 100}1", f"{'g' * 100}2"),
    "unicode": ("büro", "bäro"),
}
_TOPIC_ENDINGS = {
    "words": ("", ".paid", ".paid.late"),
    "punctuation": (".paid", "-paid"),
    "long": (f"-{'t' * 160}1", f"-{'t' * 160}2"),
    "unicode": ("-ü", "-ä"),
}
_REQUIRED = {"tenants", "many", "words"}
"""A driver may refuse the names of the other cases, but must not confuse them."""


class NameTests(BrokerHooks):
    """A driver that shortens or rewrites a name must not give two names one result."""

    @pytest.mark.parametrize("case", _GROUPS)
    async def test_groups_with_similar_names_each_get_a_message(
        self, stage: Stage, case: str
    ) -> None:
        for group in _GROUPS[case]:
            await _found(stage, case, group, [stage.topic])

        await stage.publish(stage.message("a"))

        for group in _GROUPS[case]:
            async with stage.subscribe(group) as deliveries:
                await receive_all(deliveries, ["a"])

    async def test_the_groups_of_tenants_have_their_own_dead_letters(self, stage: Stage) -> None:
        if not stage.features.dead_letters:
            pytest.skip("features.dead_letters is False")
        await stage.found(*_TENANTS)
        await stage.publish(stage.message("a"))

        for group in _TENANTS:
            async with stage.subscribe(group) as deliveries:
                await (await receive(deliveries)).reject(f"rejected by {group}")

        for group in _TENANTS:
            reasons = [reason for _, reason in await self.dead_letters(stage.broker, group)]
            assert reasons == [f"rejected by {group}"], "groups share their dead letters"

    @pytest.mark.parametrize("case", _TOPIC_ENDINGS)
    async def test_topics_with_similar_names_are_kept_apart(self, stage: Stage, case: str) -> None:
        sent = {
            f"reader{number}": stage.message(str(number), topic=stage.topic + ending)
            for number, ending in enumerate(_TOPIC_ENDINGS[case])
        }
        for group, message in sent.items():
            await _found(stage, case, group, [message.topic])

        await stage.publish(*sent.values())

        for group, message in sent.items():
            async with stage.subscribe(group, topics=[message.topic]) as deliveries:
                arrived = await receive_all(deliveries, [message.id])
                arrived += [each.message for _, each in await receive_any(deliveries, within=QUIET)]
            assert all(each == message for each in arrived), "two topics were confused"

    async def test_a_group_receives_from_many_topics(self, stage: Stage) -> None:
        topics = [f"{stage.topic}-{number}" for number in range(_MANY)]
        sent = [stage.message(str(number), topic=topic) for number, topic in enumerate(topics)]
        await stage.found(topics=topics)

        await stage.publish(*sent)

        async with stage.subscribe(topics=topics) as deliveries:
            arrived = await receive_all(deliveries, ids_of(sent))
        assert all(message in arrived for message in sent), "two topics were confused"

    async def test_long_ids_that_differ_at_the_end_are_no_duplicates(self, stage: Stage) -> None:
        await stage.found()
        sent = [stage.message(end.rjust(MAX_ID_BYTES, "i"), key="k") for end in "12"]

        results = await stage.attempt(*sent)

        if results[0] is RefusedForGood:
            pytest.skip("the driver refuses long ids")
        assert results == [None, None]
        async with stage.subscribe() as deliveries:
            await receive_all(deliveries, ids_of(sent))


async def _found(stage: Stage, case: str, group: str, topics: Sequence[str]) -> None:
    try:
        await stage.found(group, topics=topics)
    except (ValueError, SettingsError, BrokerError) as error:
        if case in _REQUIRED:
            raise
        pytest.skip(f"the driver refuses these names: {error}")
