"""The primary key of a `DeadLetter`, which is safe in a URL whatever the message's id is."""

import base64
import json
from typing import NamedTuple, Self

from postroom.errors import InvalidOperation
from postroom.integrations.django.models import DeadLetter
from postroom.operations.dead.sources import DeadMessage


class Reference(NamedTuple):
    """Identifies a dead letter."""

    outbox: str
    route: str
    id: str

    def encoded(self) -> str:
        """Return it as a primary key."""
        data = json.dumps(self, separators=(",", ":")).encode()
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    @classmethod
    def decoded(cls, text: str) -> Self:
        """Parse a primary key; raises InvalidOperation."""
        try:
            parts = json.loads(base64.urlsafe_b64decode(f"{text}=="))
        except ValueError, RecursionError:
            parts = None
        match parts:
            case [str(outbox), str(route), str(message_id)]:
                return cls(outbox, route, message_id)
            case _:
                raise InvalidOperation("this is no dead letter", fix="choose one from the list")


def instance_of(outbox: str, dead: DeadMessage) -> DeadLetter:
    """Return the object that the admin shows for a dead message."""
    letter = DeadLetter(reference=Reference(outbox, dead.route, dead.message.id).encoded())
    letter.outbox, letter.dead = outbox, dead
    return letter
