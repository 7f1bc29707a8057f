"""Serve many outboxes, one per module or tenant, from one process."""

from postroom.outboxes.discovery import Discover
from postroom.outboxes.outboxes import Outboxes
from postroom.outboxes.tenant_consumer import TenantConsumer

__all__ = ["Discover", "Outboxes", "TenantConsumer"]
