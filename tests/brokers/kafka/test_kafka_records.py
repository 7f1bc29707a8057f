"""Messages as records: the round trip, and how large one is."""

from hypothesis import assume, given
from hypothesis import strategies as st

from postroom.brokers.kafka.mapping import message_of, record_of
from postroom.message import FIELDS, Message

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=200)
names = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=60)
STRANGE = ["postroom-id", "postroom-header-x", "ce-id", "ce_id", "ce-a-b", "content-type"]
messages = st.builds(
    Message,
    id=texts,
    type=texts,
    topic=st.just("orders"),
    payload=st.binary(max_size=300),
    content_type=texts.filter(bool),
    key=st.none() | texts,
    version=st.none() | st.integers(),
    headers=st.dictionaries(names | st.sampled_from(STRANGE), texts),
)


@given(messages)
def test_a_message_makes_the_round_trip(sent: Message) -> None:
    assume(sent.headers.get("ce-id", 0) != sent.headers.get("ce_id"))  # read as one header
    assume(FIELDS not in sent.headers)
    record = record_of(sent)

    received = message_of(record.topic, record.key, record.value, record.headers)

    texts = {name: text for name, text in received.headers.items() if name != FIELDS}
    assert received.with_headers(texts) == sent


@given(messages)
def test_no_record_is_larger_than_its_bound(sent: Message) -> None:
    record = record_of(sent)

    assert record.size <= record.bound
