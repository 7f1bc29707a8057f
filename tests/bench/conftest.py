"""An empty database and virtual host for the workers."""

from tests.cli.conftest import postgresql, rabbitmq

__all__ = ["postgresql", "rabbitmq"]
