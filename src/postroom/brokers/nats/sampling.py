"""Read the newest messages of a stream without a consumer."""

from collections.abc import Sequence

from postroom.broker import Sample
from postroom.brokers.nats.jetstream import JetStream, StoredMessage
from postroom.brokers.nats.mapping import ParsedMessage, native_id
from postroom.errors import TopologyMissing


async def sample(api: JetStream, stream: str, subjects: Sequence[str], limit: int) -> list[Sample]:
    """Return the newest messages of these subjects, the oldest of them first."""
    if (info := await api.stream(stream)) is None:
        raise TopologyMissing(f"the stream {stream!r} does not exist")
    sequences = range(max(info["state"]["first_seq"], 1), info["state"]["last_seq"] + 1)
    messages: dict[int, StoredMessage] = {}
    for subject in subjects:
        found = await _newest(api, stream, subject, sequences, limit)
        messages |= {message.sequence: message for message in found}
        messages = dict(sorted(messages.items())[-limit:])  # there may be many subjects
    return [
        Sample(
            message=ParsedMessage(stored.subject, stored.headers, stored.data).message,
            native_id=native_id(stream, sequence, stored.timestamp),
        )
        for sequence, stored in messages.items()
    ]


async def _newest(
    api: JetStream, stream: str, subject: str, sequences: range, limit: int
) -> list[StoredMessage]:
    """Bisect the range, because the server searches for a subject only forwards."""
    if limit < 1 or not sequences:
        return []
    first = await api.message(stream, {"seq": sequences.start, "next_by_subj": subject})
    if first is None or first.sequence not in sequences:
        return []
    later = range(first.sequence + 1, sequences.stop)
    middle = len(later) // 2
    newer = await _newest(api, stream, subject, later[middle:], limit)
    older = await _newest(api, stream, subject, later[:middle], limit - len(newer))
    return [first, *older, *newer][-limit:]
