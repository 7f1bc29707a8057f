from dataclasses import FrozenInstanceError, fields

import pytest

from postroom._internal.fast_init import draft_of
from postroom.message import Entry, Message
from postroom.store.outcome import Settled, sent
from postroom.stores.rows import entry_of
from tests.support.tables import ROW


def test_a_sealed_draft_is_like_any_other_object_of_its_class() -> None:
    made = Message(type="shop.order-placed", payload=b"{}")
    draft = draft_of(Message)()
    for name in Message.__slots__:
        setattr(draft, name, getattr(made, name))

    draft.__class__ = Message

    assert draft == made
    assert isinstance(draft, Message)
    with pytest.raises(FrozenInstanceError):
        draft.__setattr__("type", "shop.order-paid")


def test_no_field_is_forgotten_where_drafts_are_filled() -> None:
    """A field that is new, with a default, would else be missing in what a relay reads."""
    entry = entry_of(ROW, typed=True)

    for made, kind in (
        (entry, Entry),
        (entry.message, Message),
        (entry.message.with_headers({}), Message),
        (sent(entry), Settled),
    ):
        assert all(hasattr(made, field.name) for field in fields(kind))
