"""Send webhooks after a commit, and process received ones once."""

from postroom._internal.endpoint import Endpoint
from postroom.webhooks.receiver import WebhookReceiver
from postroom.webhooks.sender import WebhookSender
from postroom.webhooks.signatures import GitHub, StandardWebhooks, Stripe, Verifier, new_secret

__all__ = [
    "Endpoint",
    "GitHub",
    "StandardWebhooks",
    "Stripe",
    "Verifier",
    "WebhookReceiver",
    "WebhookSender",
    "new_secret",
]
