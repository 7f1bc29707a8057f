"""A prune's cutoffs are read as data, and release 0.3.0 still finds them in the sentence."""

import re
from datetime import UTC, datetime

import pytest

from postroom.abilities.reserved_rows import PruneRecord, prune_sentence

AT = datetime(2025, 1, 1, 12, 30, 0, 123456, tzinfo=UTC)
RELEASED_SENT = re.compile(r"^sent before ([^ ,]+)")
RELEASED_INBOX = re.compile(r"(?:^|, )inbox(?: of (.+?))? before (\d{4}-[^ ,]+)")


@pytest.mark.parametrize(
    "record",
    [
        PruneRecord(sent_before=AT),
        PruneRecord(sent_before=AT, archived=True),
        PruneRecord(sent_before=AT, inbox_before={"": AT}),
        PruneRecord(inbox_before={"billing": AT, "Zoë's mail": AT.replace(year=2024)}),
    ],
)
def test_each_release_reads_the_records_of_the_other(record):
    detail = record.detail
    inboxes = {name: datetime.fromisoformat(at) for name, at in RELEASED_INBOX.findall(detail)}

    assert RELEASED_SENT.findall(detail) == ([AT.isoformat()] if record.sent_before else [])
    assert inboxes == record.inbox_before
    assert (", archived" in detail) == record.archived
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
