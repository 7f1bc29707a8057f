"""A model without a table, which gives dead letters their permissions and a place in the admin."""

from __future__ import annotations

from typing import TYPE_CHECKING

from django.db import models

from postroom._internal.printable import printable

if TYPE_CHECKING:
    from postroom.operations.dead.sources import DeadMessage


class _NoRows(models.Manager["DeadLetter"]):
    def get_queryset(self) -> models.QuerySet[DeadLetter]:
        # `dumpdata` also queries unmanaged models.
        return super().get_queryset().none()


class DeadLetter(models.Model):
    """Queries find nothing: the admin builds instances from the results of `Operations`."""

    reference: models.CharField[str, str] = models.CharField(primary_key=True, max_length=200)

    objects = _NoRows()

    outbox: str
    dead: DeadMessage

    class Meta:
        """The permissions are `view_deadletter`, `replay_deadletter` and `discard_deadletter`."""

        managed = False
        base_manager_name = "objects"
        default_permissions = ("view", "replay", "discard")

    def __str__(self) -> str:
        """Return the message's id."""
        return printable(self.dead.message.id) if hasattr(self, "dead") else self.reference
