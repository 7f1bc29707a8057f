"""Warn that an operation on sent messages does not cover the sensitive ones."""

from collections.abc import Iterable

from postroom.consumer import Consumer
from postroom.message import message_type
from postroom.operations.sources import Sources


def warn_of_sensitive(sources: Sources, consumers: Iterable[Consumer], *, verb: str) -> None:
    """Name the sensitive types that these consumers handle; their deleted rows cannot tell."""
    if names := sorted({name for consumer in consumers for name in _sensitive_types(consumer)}):
        text = (
            f"sensitive messages are deleted once they are done, and cannot be {verb}: "
            + ", ".join(names)
        )
        sources.warn("not_kept", text)


def _sensitive_types(consumer: Consumer) -> list[str]:
    registrations = consumer.handlers._table.values()  # noqa: SLF001 - not a public API
    declared = (message_type(each.into) for each in registrations if each.into is not None)
    return [kind.name for kind in declared if kind is not None and kind.sensitive]
