"""Send Celery tasks in the caller's transaction."""

from postroom.integrations.celery.outbox import CeleryOutbox

__all__ = ["CeleryOutbox"]
