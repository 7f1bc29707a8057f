"""What commands, test tools and integrations may do with a `Postroom`, beyond its public API.

These are functions, because every public member of `Postroom` is a promise to its users.
"""

from collections.abc import Container, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

from postroom.app.postroom import Postroom
from postroom.app.resources import Resources
from postroom.consumer.handlers import Handlers, Middleware

if TYPE_CHECKING:
    from postroom.app.runner import Runner


def resources_of(app: Postroom) -> Resources:
    """Return its current resources; do not keep them, because a test may install others."""
    return app._resources


def runner_of(app: Postroom) -> Runner:
    """Return its current runner."""
    return app._runner


def application_on(resources: Resources) -> Postroom:
    """Return an application without consumers, which is not among the user's `applications`."""
    app = Postroom.__new__(Postroom)
    app._declare_on(resources)
    return app


@contextmanager
def installed(app: Postroom, resources: Resources, runner: Runner) -> Iterator[None]:
    """Use these during the block; the consumers of the application's store move to the new one."""
    before = (app._resources, app._runner, app._consumers)
    if resources.store is not app.store:
        app._consumers = [
            replace(consumer, store=resources.store) if consumer.store is app.store else consumer
            for consumer in app.consumers
        ]
    app._resources = resources
    app._runner = runner
    try:
        yield
    finally:
        app._resources, app._runner, app._consumers = before


def share_middleware(app: Postroom, middleware: list[Middleware]) -> None:
    """Let a new application use this list, including what is added to it later."""
    app._middleware = middleware


def remove_consumers(app: Postroom, handlers: Container[Handlers]) -> None:
    """Remove the consumers that have these handlers."""
    kept = [consumer for consumer in app.consumers if consumer.handlers not in handlers]
    app._consumers[:] = kept  # in place, because a monitor or console may hold the list
