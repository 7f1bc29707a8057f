"""The ids and names that Postroom reserves in tables of users' ids.

Stored rows have them, so they cannot change. docs/reference/tables.md lists them for operators.
"""

from collections.abc import Collection
from hashlib import sha256
from secrets import token_hex

RELAYS = ""
"""Takes the place of a consumer's name in the server record that all relays share."""


def all_workers(consumer: str) -> str:
    """Return the name by which `request_cancel` reaches a consumer's present and future workers."""
    return f"postroom:consumer:{digest_of([consumer])}"  # a long name would not fit the column


def digest_of(names: Collection[str]) -> str:
    """Return a short hash; with it, a heartbeat confirms the cancellations that it has read."""
    return sha256(" ".join(sorted(names)).encode()).hexdigest()[:16]


def probe_id() -> str:
    """Return a new id that no message has, so that no probe waits for the row lock of another."""
    return f"postroom-probe-{token_hex(10)}"


def webhook_ids(id_digest: str, body_digest: str, scope: str) -> tuple[str, str]:
    """Return the inbox ids which record that a webhook's id is taken, and by which body."""
    return f"postroom:webhook-id:{id_digest}{scope}", f"postroom:webhook-body:{body_digest}{scope}"


def notes_id(message_id: str) -> str:
    """Return the id of a message's notes, which keeps them apart from its failures."""
    return f"postroom:note:{message_id}"
