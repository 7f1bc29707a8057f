"""The shop whose consumer stalls."""

from tests.operations.moving.shop import shop  # noqa: F401 - a fixture
