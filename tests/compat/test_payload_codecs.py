"""What a release's codecs wrote is decoded, and new events are encoded as before."""

from postroom import Message
from postroom.codecs import decode
from tests.compat import payload_codecs
from tests.compat.recordings import (
    assert_compatible,
    differences,
    each_release_with_older_in_soak,
    load,
)

pytestmark = each_release_with_older_in_soak("codecs.json")


def test_released_payloads_are_decoded(release):
    with payload_codecs.events() as by_name:
        for name, stored in load(release / "codecs.json")["messages"].items():
            event, _ = by_name[name]
            fields = {field: stored[field] for field in ("type", "topic", "content_type")}
            message = Message(payload=bytes.fromhex(stored["payload"]), **fields)

            assert decode(message, type(event)) == event


async def test_events_are_encoded_and_get_ids_as_released(release):
    assert_compatible(differences(load(release / "codecs.json"), await payload_codecs.record()))
