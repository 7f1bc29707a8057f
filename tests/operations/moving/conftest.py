"""The shop whose consumers change."""

from tests.operations.moving.shop import shop  # noqa: F401 - a fixture
