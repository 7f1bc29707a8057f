"""Dead letters in Django's admin, which imports this package when it starts."""

from django.contrib.admin import site

from postroom.integrations.django.admin.model_admin import DeadLetterAdmin
from postroom.integrations.django.models import DeadLetter

site.register(DeadLetter, DeadLetterAdmin)

__all__ = ["DeadLetter", "DeadLetterAdmin"]
