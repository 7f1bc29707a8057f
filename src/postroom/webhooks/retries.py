"""Decide what follows a response that is not a success. Does no I/O."""

from datetime import timedelta
from http import HTTPStatus
from typing import TYPE_CHECKING

from postroom.policies.retry import RetryAfter, RetryPolicy, delay_of
from postroom.webhooks.errors import EndpointGone, WebhookFailed

if TYPE_CHECKING:
    from postroom.webhooks.request import Response

_MAX_RETRY_AFTER = timedelta(days=1)


class RetriesEndedError(WebhookFailed):
    """The endpoint's delays have used up the period of the retry policy."""


def failure_of(
    response: Response, policy: RetryPolicy, *, attempt: int, age: timedelta
) -> Exception:
    """Return the error that retries the webhook, or makes it a dead letter."""
    # The excerpt has its own line, so that dead letters are grouped by status.
    reason = f"HTTP {response.status}\n{response.excerpt}".strip()
    if response.status == HTTPStatus.GONE:
        return EndpointGone(reason)
    backoff = policy.backoff.delay(attempt)
    try:
        requested = min(delay_of(response.retry_after), _MAX_RETRY_AFTER)
    except ValueError, OverflowError:
        requested = backoff
    if policy.period is not None and requested > backoff:
        # The age alone would leave no retry for a webhook that was replayed or held for days.
        retried_for = min(age, (attempt - 1) * requested)
        if retried_for >= policy.period:
            return RetriesEndedError(reason)
        requested = min(requested, policy.period - retried_for)
    # Never sooner than the backoff, or short delays would use up the attempts in minutes.
    return RetryAfter(max(requested, backoff), reason)
