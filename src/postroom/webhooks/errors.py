"""The errors of webhooks."""

from postroom.errors import PostroomError


class WebhookFailed(PostroomError):
    """An endpoint did not accept a webhook, which is retried."""


class EndpointGone(WebhookFailed):
    """An endpoint answered 410, so it gets nothing more until an operator acts."""


class WebhookRefused(PostroomError):
    """A request is not a valid webhook; the sender gets `status` and the reason."""

    def __init__(self, reason: str, status: int = 400) -> None:
        super().__init__(reason)
        self.status = status
