"""Point out the consumers that probably drop messages by mistake."""

from collections.abc import Iterator

from postroom.abilities.skip_advice import skip_advice
from postroom.operations.notices import Notice
from postroom.operations.status.model import Status

CODE = "skip_advice"


def skip_notices(status: Status) -> Iterator[Notice]:
    """Yield notes, not problems: each of these may be what the program intends."""
    for inbox in status.consumers:
        for advice in skip_advice(inbox.workers):
            message = f"consumer {inbox.name}: {advice.problem}; {advice.fix}"
            yield Notice(code=CODE, message=message, level="note")
