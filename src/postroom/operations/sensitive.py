"""Warn that an operation on sent messages does not cover the sensitive ones."""

from collections.abc import Iterable

from postroom.consumer import Consumer
from postroom.operations.sources import Sources


def warn_of_sensitive(sources: Sources, consumers: Iterable[Consumer], *, verb: str) -> None:
    """Name the sensitive types that these consumers handle; their deleted rows cannot tell."""
    names = sorted({name for consumer in consumers for name in consumer.handlers.sensitive_types()})
    if names:
        text = (
            f"sensitive messages are deleted once they are done, and cannot be {verb}: "
            + ", ".join(names)
        )
        sources.warn("not_kept", text)
