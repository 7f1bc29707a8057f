"""Update consumers' inbox state when stored messages are replayed or discarded."""

import json
from collections import defaultdict
from collections.abc import Sequence

from postroom.message import State
from postroom.store import consumer_of
from postroom.stores.rows import message_mark, seen_key, text_of
from postroom.stores.selection import set_back
from postroom.stores.sqlite.reading import fetch
from postroom.stores.sqlite.work import Work


def forget(work: Work, seqs: Sequence[int]) -> None:
    """Reset start counts, inbox rows and versions, so stored messages can be handled again."""
    stored = _stored(work, seqs)
    sent = [one for one in stored if one[2] == State.SENT]
    work.change_each("forget-start", [message_mark(*one[:2]) for one in stored])
    work.change_each("forget-mark", [message_mark(*one[:2]) for one in sent])
    again: dict[tuple[str, str], set[int]] = defaultdict(set)
    for consumer, _, _, key, version in sent:
        if isinstance(key, str) and isinstance(version, int):
            again[consumer, key].add(version)
    for place, versions in again.items():
        _set_back(work, place, versions)


def remember(work: Work, seqs: Sequence[int]) -> None:
    """Mark stored messages in their consumer's inbox, so that no duplicate takes effect."""
    now = work.now()
    work.change_each(
        "mark", [{**message_mark(*one[:2]), "now": now} for one in _stored(work, seqs)]
    )


def _stored(work: Work, seqs: Sequence[int]) -> list[tuple[str, str, object, object, object]]:
    """Return the consumer, id, state, key and version of the stored messages among these rows."""
    return [
        (consumer_of(text_of(route)) or "", text_of(message_id), state, text_of(key), version)
        for route, message_id, state, key, version in fetch(
            work, work.sql["stored-among"], {"seqs": json.dumps(seqs)}
        )
    ]


def _set_back(work: Work, place: tuple[str, str], replayed: set[int]) -> None:
    known = seen_key(*place)
    for last, gapless in work.rows("version-of", **known):
        version = set_back(last, replayed, gapless=bool(gapless))
        if version is not None:
            work.change("set-version", version=version, **known)
