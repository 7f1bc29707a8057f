"""Erase a key from the memory store's texts. Its inbox and versions have no hashes, and stay."""

from collections import Counter
from dataclasses import replace

from postroom.store.erasing import Subject, Trace
from postroom.stores.memory.tables import Tables


def erase_traces(
    tables: Tables, subject: Subject, *, only_by_id: bool, dry_run: bool
) -> Counter[Trace]:
    """Implement `Store.erase_traces`."""
    counts: Counter[Trace] = Counter()

    def erases(trace: Trace) -> bool:
        counts[trace] += 1
        return not dry_run and (subject.mentions or trace != "mentions")

    for message_id, failures in tables.failures.items():
        own = message_id in subject.failure_ids
        for failure in list(failures):
            quotes = not only_by_id and subject.redact(failure.error) != failure.error
            if (own or quotes) and erases("failures" if own else "mentions"):
                failures.remove(failure)
    if only_by_id:
        return counts
    for row in list(tables.outbox.values()):
        error = row.error and subject.redact(row.error)
        if row.message.key != subject.key and error != row.error and erases("mentions"):
            tables.change(replace(row, error=error))
    for index, record in enumerate(tables.audit):
        if (change := subject.audit_change(record)) and erases(change[0]):
            tables.audit[index] = replace(record, detail=change[1])
    return counts
