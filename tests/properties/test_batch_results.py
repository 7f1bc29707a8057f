"""A failed message stops exactly the later messages of its key."""

from hypothesis import given
from hypothesis import strategies as st

from postroom import Message
from postroom.brokers.results import BatchResults, attempt_in_order
from postroom.errors import BrokerUnavailable, NotAttempted, RefusedForNow

REFUSED, DOWN = RefusedForNow("full"), BrokerUnavailable("down")
BATCHES = st.lists(
    st.tuples(st.sampled_from([None, "a", "b"]), st.sampled_from([None, REFUSED])), max_size=10
)


def follows_failure(batch, position):
    key, _ = batch[position]
    return key is not None and (key, REFUSED) in batch[:position]


@given(BATCHES, st.data())
def test_the_order_in_which_failures_arrive_does_not_matter(batch, data):
    results = BatchResults([key for key, _ in batch])

    for position in data.draw(st.permutations(range(len(batch)))):
        if batch[position][1] is not None:
            results.record(position, REFUSED)

    assert results.as_list(DOWN) == [error or DOWN for _, error in batch]
    for position in range(len(batch)):
        is_skipped = results.skip_if_stopped(position)
        assert is_skipped == follows_failure(batch, position)
        assert is_skipped == isinstance(results.as_list()[position], NotAttempted)


@given(BATCHES)
def test_no_message_is_attempted_after_a_failure_of_its_key(batch):
    messages, attempted = [Message(type="t", key=key, payload=b"") for key, _ in batch], []

    def attempt(message):
        attempted.append(messages.index(message))
        return batch[attempted[-1]][1]

    results = attempt_in_order(messages, attempt)

    assert attempted == [index for index in range(len(batch)) if not follows_failure(batch, index)]
    for position, (result, (_, answer)) in enumerate(zip(results, batch, strict=True)):
        assert result is answer if position in attempted else isinstance(result, NotAttempted)
