"""SQLAlchemy session integration: messages are written at commit, after the business data."""

from postroom.outbox.sessions import SessionOutbox

__all__ = ["SessionOutbox"]
