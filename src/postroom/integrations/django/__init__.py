"""Postroom as a Django app: add `postroom.integrations.django` to INSTALLED_APPS."""

import django

from postroom.connections.detect import require_release
from postroom.integrations.django.consumer import DjangoConsumer
from postroom.integrations.django.declared_tasks import periodic, task
from postroom.integrations.django.host import DjangoPostroom
from postroom.integrations.django.outbox import get_postroom, put

require_release("Django", django.__version__, (6, 1))

__all__ = ["DjangoConsumer", "DjangoPostroom", "get_postroom", "periodic", "put", "task"]
