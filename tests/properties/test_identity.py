"""Whatever others have sent fits into a row, and no two texts become one."""

from hypothesis import given
from hypothesis import strategies as st

from postroom.consumer.receiving.identity import fit_to_row
from postroom.message import Message

LONG = st.builds("{}{}".format, st.sampled_from(["k" * 700, "\0" * 90]), st.text(max_size=2))
ANY = st.text(max_size=40) | LONG


def test_a_version_that_no_column_holds_is_none() -> None:
    message = Message(id="1", type="t", payload=b"", version=2**63)

    assert fit_to_row(message, "1").version is None


@given(name=ANY.filter(bool), key=ANY, other=ANY)
def test_every_text_fits_and_stays_another(name: str, key: str, other: str) -> None:
    message = Message(id=name, type=name, topic=name, payload=b"", content_type=name, key=key)

    found = fit_to_row(message, name)

    for text in (found.id, found.type, found.topic, found.content_type):
        assert "\0" not in text
        assert 0 < len(text.encode()) <= 255
    assert found.key is not None
    assert "\0" not in found.key
    assert len(found.key.encode()) <= 512
    assert fit_to_row(found, found.id) is found
    if key != other:
        assert fit_to_row(message, other).id != fit_to_row(message, key).id
