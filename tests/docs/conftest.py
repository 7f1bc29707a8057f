"""The guides run in the shops of the command line's tests."""

from tests.cli.conftest import empty_shop, postgresql, rabbitmq, shop

__all__ = ["empty_shop", "postgresql", "rabbitmq", "shop"]
