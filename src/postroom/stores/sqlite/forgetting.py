"""Update consumers' inbox state when stored messages are replayed or discarded."""

import json
from collections import defaultdict
from collections.abc import Sequence

from postroom.message import State
from postroom.store import consumer_of
from postroom.stores.actions import set_back
from postroom.stores.rows import message_mark, seen_key, text_of
from postroom.stores.sqlite.reading import fetch
from postroom.stores.sqlite.session import Session


def forget(session: Session, seqs: Sequence[int]) -> None:
    """Reset start counts, inbox rows and versions, so stored messages can be handled again."""
    stored = _stored(session, seqs)
    sent = [one for one in stored if one[2] == State.SENT]
    session.change_each("forget-start", [message_mark(*one[:2]) for one in stored])
    session.change_each("forget-mark", [message_mark(*one[:2]) for one in sent])
    again: dict[tuple[str, str], set[int]] = defaultdict(set)
    for consumer, _, _, key, version in sent:
        if isinstance(key, str) and isinstance(version, int):
            again[consumer, key].add(version)
    for place, versions in again.items():
        _set_back(session, place, versions)


def remember(session: Session, seqs: Sequence[int]) -> None:
    """Mark stored messages in their consumer's inbox, so that no duplicate takes effect."""
    now = session.now()
    session.change_each(
        "mark", [{**message_mark(*one[:2]), "now": now} for one in _stored(session, seqs)]
    )


def _stored(session: Session, seqs: Sequence[int]) -> list[tuple[str, str, object, object, object]]:
    """Return the consumer, id, state, key and version of the stored messages among these rows."""
    return [
        (consumer_of(text_of(route)) or "", text_of(message_id), state, text_of(key), version)
        for route, message_id, state, key, version in fetch(
            session, session.sql["stored-among"], {"seqs": json.dumps(seqs)}
        )
    ]


def _set_back(session: Session, place: tuple[str, str], replayed: set[int]) -> None:
    known = seen_key(*place)
    for last, gapless in session.rows("version-of", **known):
        version = set_back(last, replayed, gapless=bool(gapless))
        if version is not None:
            session.change("set-version", version=version, **known)
