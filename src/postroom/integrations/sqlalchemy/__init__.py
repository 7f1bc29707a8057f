"""SQLAlchemy session integration: messages are written at commit, after the business data."""

from postroom.integrations.sqlalchemy.outbox import SessionOutbox

__all__ = ["SessionOutbox"]
