"""Point out the consumers that probably drop messages by mistake.

The counts are part of the workers' heartbeats. They outlast a restart, and are dropped after a week
without a rise. A killed worker loses its last five seconds, and a worker that stops during a
database outage loses what it could not write. Each worker keeps 50 types for each reason, with
names of up to 120 characters, and counts the rest as `_other`.

A stored message also counts as a duplicate if its effect was committed before its row was deleted,
as after a crash or a long attempt. A message that expires in the outbox or the broker, and a
duplicate that a broker or a webhook receiver drops, never reach a worker and are not counted.

`consumer/skip_advice.py` gives advice in these cases:

- All messages are ignored, and none has ever taken effect.
- 20 messages in a row are ignored, stale or duplicates, and none has taken effect for 15 minutes.
  For ignored and stale messages, it is enough that none has taken effect since the workers started.
  For stale messages and duplicates, it is enough that they are ten times as many as the effects.
- A worker ignores a type for which another live worker has a handler.
- `ids`, `type_from`, `key_from` or `version_from` has never found its field, or has found it only
  in other types. A `type_from` function is exempt.

The next effect ends the first two cases. A type without a handler no longer counts once a worker
has ignored it and then handled another message.
"""

from collections.abc import Iterator

from postroom.consumer.skip_advice import skip_advice
from postroom.operations.notices import Notice
from postroom.operations.status.model import Status

CODE = "skip_advice"


def skip_notices(status: Status) -> Iterator[Notice]:
    """Yield notes, not problems: each of these may be what the program intends."""
    for inbox in status.consumers:
        for advice in skip_advice(inbox.workers):
            message = f"consumer {inbox.name}: {advice.problem}; {advice.fix}"
            yield Notice(code=CODE, message=message, level="note")
