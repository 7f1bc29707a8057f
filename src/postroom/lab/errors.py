"""The errors that the lab raises and catches internally."""


class Unavailable(Exception):
    """A database or broker is unreachable, locked or read-only, or aborted the transaction."""


class ConstraintViolation(Exception):
    """The transaction violated a constraint."""


class BrokerUnreachable(Exception):
    """The broker is unreachable or denies access. The message includes its URL."""


class DriverMissing(Exception):
    """A required client library is not installed; the message explains how to install it."""


class WaitTimeout(Exception):
    """A scenario timed out waiting for a condition."""


class DeliberateFailure(Exception):
    """A deliberate failure in the middle of an order."""
