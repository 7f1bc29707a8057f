from tests.integrations.conftest import outbox, place, simple, template

__all__ = ["outbox", "place", "simple", "template"]
