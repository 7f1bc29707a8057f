"""SQLAlchemy session integration: messages are written at commit, after the business data."""

from postroom.sessions.outbox import SessionOutbox

__all__ = ["SessionOutbox"]
