"""Run the relay and consumers in an ASGI application, and serve health and metrics from it."""

from postroom.integrations.asgi.lifespan import Lifespan

__all__ = ["Lifespan"]
