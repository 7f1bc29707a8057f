"""Read the status, and decide on health."""

from postroom.operations.status.model import BrokerStatus, ConsumerStatus, RouteStatus, Status

__all__ = ["BrokerStatus", "ConsumerStatus", "RouteStatus", "Status"]
