"""Tell what happened to one message, and what it waits for."""

from postroom.operations.timeline.build import Timeline

__all__ = ["Timeline"]
