"""An empty database for the workers."""

from tests.cli.conftest import postgresql

__all__ = ["postgresql"]
