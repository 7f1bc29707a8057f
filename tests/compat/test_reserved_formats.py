"""A prune's cutoffs are read from its JSON, or from the sentence that release 0.3.0 stored."""

from datetime import UTC, datetime

import pytest

from postroom.store.reserved_rows import PruneRecord, prune_sentence

AT = datetime(2025, 1, 1, 12, 30, 0, 123456, tzinfo=UTC)


@pytest.mark.parametrize(
    "record",
    [
        PruneRecord(sent_before=AT),
        PruneRecord(sent_before=AT, archived=True),
        PruneRecord(sent_before=AT, inbox_before={"": AT}),
        PruneRecord(inbox_before={"billing": AT, "Zoë's mail": AT.replace(year=2024)}),
    ],
)
def test_the_sentence_alone_has_the_same_cutoffs(record):
    detail = record.detail

    assert PruneRecord.of(detail) == PruneRecord.of(prune_sentence(detail)) == record


def test_the_stored_form():
    assert PruneRecord(inbox_before={"a b": AT}).detail == (
        "inbox of a b before 2025-01-01T12:30:00.123456+00:00 "
        r'{"sent_before":null,"inbox_before":{"a\u0020b":"2025-01-01T12:30:00.123456+00:00"},'
        '"archived":false}'
    )


@pytest.mark.parametrize("name", ["orders before 2020-01-01", "mail, archived", '{"sent_before":'])
def test_a_name_is_never_read_as_a_cutoff(name):
    record = PruneRecord(inbox_before={name: AT})

    assert PruneRecord.of(record.detail) == record


@pytest.mark.parametrize("detail", ["", "nightly job", "sent before noon", 'a {"sent_before":1}'])
def test_the_record_of_another_program_has_no_cutoffs(detail):
    assert PruneRecord.of(detail) == PruneRecord()
