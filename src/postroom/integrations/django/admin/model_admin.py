"""The admin's pages and permissions for dead letters and running attempts."""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from django.contrib import admin, messages
from django.contrib.admin import ActionLocation
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.utils import unquote
from django.contrib.admin.views.main import PAGE_VAR
from django.core.exceptions import PermissionDenied
from django.db import connections, transaction
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect, QueryDict
from django.template.response import TemplateResponse
from django.urls import URLPattern, path, reverse, reverse_lazy
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from postroom._internal.clock import span
from postroom._internal.printable import encodable
from postroom._internal.redact import error_outline, redacted
from postroom.errors import DuplicateRisk, InvalidOperation, OperationError, PostroomError
from postroom.integrations.django.admin import queries
from postroom.integrations.django.admin.changelist import DeadLetterList
from postroom.integrations.django.admin.columns import Columns
from postroom.integrations.django.admin.confirmation import Confirmation
from postroom.integrations.django.admin.outboxes import OutboxChoice
from postroom.integrations.django.admin.queries import Action, Filters
from postroom.integrations.django.admin.references import Reference, instance_of
from postroom.integrations.django.admin.text import explanation, place_of
from postroom.integrations.django.models import DeadLetter
from postroom.message import SENSITIVE, Message, is_sensitive
from postroom.operations import Operations, RunningMessage
from postroom.operations.changes.model import Applied, Preview
from postroom.operations.notices import counted, has_outage
from postroom.operations.running import cancel_effects, running_messages
from postroom.policies.route import type_title

if TYPE_CHECKING:
    _ModelAdmin = admin.ModelAdmin[DeadLetter]
else:
    _ModelAdmin = admin.ModelAdmin

_SHOWN = 100
"""How many messages a confirmation page lists."""
_DONE = {"replay": "Replayed", "discard": "Discarded"}


class DeadLetterAdmin(Columns, _ModelAdmin):
    """Lists, shows, replays and discards dead letters. Override `redact` to hide their data.

    Its views ignore `ATOMIC_REQUESTS`. A consumer's database appears only if it is in `databases`
    or `outboxes`.
    """

    list_display = ("message_id", "message_type", "key", "place", "short_error", "died")
    list_per_page = 50
    sortable_by = ()
    show_facets = admin.ShowFacets.NEVER
    search_fields = ("reference",)  # only shows the box
    search_help_text = "A whole message id or key."
    actions = ("replay", "discard")
    fieldsets = (
        (None, {"fields": ("message_type", "key", "place", "kept_in", "parks")}),
        ("Failure", {"fields": ("died", "attempts", "error", "traceback")}),
        ("Message", {"fields": ("headers", "content_type", "payload")}),
    )

    def redact(self, request: HttpRequest, message: Message) -> Message:  # noqa: ARG002
        """Return the message as this user may see it on the detail page."""
        return message

    def redact_error(self, request: HttpRequest, error: str) -> str:  # noqa: ARG002
        """Return an error as this user may see it; with `redact`, only its class and location."""
        return error if type(self).redact is DeadLetterAdmin.redact else error_outline(error)

    # Permissions

    def has_view_permission(self, request: HttpRequest, obj: DeadLetter | None = None) -> bool:  # noqa: ARG002
        """Return whether the user has `postroom.view_deadletter`."""
        return _may(request, "view")

    def has_replay_permission(self, request: HttpRequest) -> bool:
        """Return whether the user has `postroom.replay_deadletter`."""
        return _may(request, "replay")

    def has_discard_permission(self, request: HttpRequest) -> bool:
        """Return whether the user has `postroom.discard_deadletter`."""
        return _may(request, "discard")

    def has_add_permission(self, request: HttpRequest) -> bool:  # noqa: ARG002
        """Return False, also for superusers."""
        return False

    def has_change_permission(self, request: HttpRequest, obj: DeadLetter | None = None) -> bool:  # noqa: ARG002
        """Return False, also for superusers."""
        return False

    def has_delete_permission(self, request: HttpRequest, obj: DeadLetter | None = None) -> bool:  # noqa: ARG002
        """Return False: discarding has its own permission and confirmation."""
        return False

    def get_actions(
        self, request: HttpRequest, action_location: ActionLocation = ActionLocation.CHANGE_LIST
    ) -> dict[str, Any]:
        """Leave out the site's own actions, which would get an empty queryset."""
        actions = super().get_actions(request, action_location)
        return {name: action for name, action in actions.items() if name in _DONE}

    # Pages

    def get_urls(self) -> list[URLPattern]:
        """Return the list, the detail page, the running attempts, and the views that change."""
        views: dict[str, tuple[str, Callable[..., HttpResponse]]] = {
            "changelist": ("", self.changelist_view),
            "apply": ("apply/", require_POST(self.apply_view)),
            "running": ("running/", require_safe(self.running_view)),
            "cancel": ("cancel/", require_http_methods(["GET", "POST"])(self.cancel_view)),
            "change": ("<str:object_id>/change/", require_safe(self.change_view)),
        }
        return [
            path(route, self._protected(view), name=f"postroom_deadletter_{name}")
            for name, (route, view) in views.items()
        ]

    def _protected(self, view: Callable[..., HttpResponse]) -> Callable[..., HttpResponse]:
        protected = self.admin_site.admin_view(view)
        # LoginRequiredMiddleware reads `login_url`.
        login_url = reverse_lazy("admin:login", current_app=self.admin_site.name)
        vars(protected).update(model_admin=self, login_url=login_url)
        # On SQLite, the request's transaction would hold the lock that a change waits for.
        for alias in connections:
            protected = transaction.non_atomic_requests(alias)(protected)
        return protected

    def get_changelist(self, request: HttpRequest, **_: Any) -> type[DeadLetterList]:  # noqa: ARG002
        """Return the list that reads from Postroom."""
        return DeadLetterList

    def change_view(
        self,
        request: HttpRequest,
        object_id: str,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Show one dead letter, or return to the list with the reason why that failed."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        query = QueryDict(request.GET.get("_changelist_filters"), mutable=True)
        try:
            outbox = Reference.decoded(unquote(object_id)).outbox
            query[queries.OUTBOX] = outbox
            context = {
                "list_url": self._url("changelist", query),
                "offered": list(self.get_actions(request)),
                **(extra_context or {}),
            }
            return super().change_view(request, object_id, form_url, context)
        except PostroomError as error:
            return self._back(request, query, explanation(error), messages.ERROR)

    def get_object(
        self,
        request: HttpRequest,
        object_id: str,
        from_field: str | None = None,  # noqa: ARG002
    ) -> DeadLetter:
        """Return the redacted dead letter; raises PostroomError."""
        reference = Reference.decoded(object_id)
        outbox = OutboxChoice(reference.outbox)
        dead = outbox.run(lambda postroom: queries.read_one(postroom, reference))
        letter = instance_of(outbox.name, dead)
        error = self.redact_error(request, redacted(dead.error or ""))
        shown = self.redact(request, dead.message)
        if is_sensitive(dead.message):  # `redact` may have dropped the header
            shown = shown.with_headers({**shown.headers, SENSITIVE: "true"})
        letter.dead = replace(dead, message=shown, error=error)
        return letter

    # Actions

    @admin.action(description="Replay selected dead letters", permissions=["replay"])
    def replay(self, request: HttpRequest, _queryset: object) -> HttpResponse:
        """Ask to confirm a replay."""
        return self._confirm(request, "replay")

    @admin.action(description="Discard selected dead letters", permissions=["discard"])
    def discard(self, request: HttpRequest, _queryset: object) -> HttpResponse:
        """Ask to confirm a discard."""
        return self._confirm(request, "discard")

    def _confirm(self, request: HttpRequest, action: Action) -> HttpResponse:
        outbox = OutboxChoice(Filters.of(request).outbox)
        try:
            preview = _preview(request, action, outbox)
        except PostroomError as error:
            return self._back(request, request.GET, explanation(error), messages.ERROR)
        warnings = [explanation(one.message) for one in preview.warnings]
        if not preview.messages:
            for warning in warnings:
                self.message_user(request, warning, messages.WARNING)
            text = "None of the selected messages is among the dead letters now."
            return self._back(request, request.GET, text, messages.WARNING)
        context = {
            "title": f"{action.capitalize()} {counted(len(preview.messages), 'dead letter')}?",
            "breadcrumb": action.capitalize(),
            "confirming": True,
            "preview": preview,
            "rows": [
                [
                    *map(encodable, (one.id, type_title(one.type), one.key or "-")),
                    encodable(self.redact_error(request, one.error)),
                    place_of(one.route),
                ]
                for one in preview.messages[:_SHOWN]
            ],
            "unlisted": max(len(preview.messages) - _SHOWN, 0),
            "warnings": warnings,
            "duplicate_risk": explanation(preview.duplicate_risk or ""),
            "confirmation": Confirmation(action, outbox.name, preview.token).signed(
                _actor(request)
            ),
            "apply_url": self._url("apply", request.GET),
            "list_url": self._url("changelist", request.GET),
        }
        return self._page(request, outbox, "confirmation.html", context)

    def apply_view(self, request: HttpRequest) -> HttpResponse:
        """Apply a confirmed change to those of its messages that have not changed since."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        actor, query = _actor(request), request.GET.copy()
        query.pop(PAGE_VAR, None)
        allowed = "allow_duplicates" in request.POST
        try:
            change = Confirmation.verified(request.POST.get("confirmation", ""), actor)
            if change.action not in self.get_actions(request):
                raise PermissionDenied
            applied = OutboxChoice(change.outbox).run(
                lambda one: Operations(one).apply(
                    change.token, actor=actor, allow_duplicates=allowed
                )
            )
        except DuplicateRisk as error:
            text = f"Nothing was changed: {error.problem}. Tick the box to accept that."
            return self._back(request, query, explanation(text), messages.ERROR)
        except OperationError as error:
            return self._back(
                request, query, f"Nothing was changed: {explanation(error)}", messages.ERROR
            )
        except PostroomError as error:
            text = (
                f"The change did not finish, and the list shows what is left: {explanation(error)}"
            )
            return self._back(request, query, text, messages.ERROR)
        for warning in applied.warnings:
            self.message_user(request, explanation(warning.message), messages.WARNING)
        level = messages.SUCCESS if applied.changed == applied.total else messages.WARNING
        return self._back(request, query, _result(change.action, applied), level)

    # Running attempts

    def running_view(self, request: HttpRequest) -> HttpResponse:
        """List the attempts that the workers of one outbox are running."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        return self._attempts_page(request, chosen=None)

    def cancel_view(self, request: HttpRequest) -> HttpResponse:
        """Ask to confirm a cancellation, then make it; it needs the permission to discard."""
        if not (self.has_view_permission(request) and self.has_discard_permission(request)):
            raise PermissionDenied
        consumer = encodable(request.GET.get("consumer", ""))
        message_id = encodable(request.GET.get("id", ""))
        if request.method != "POST":
            return self._attempts_page(request, chosen=(consumer, message_id))
        outbox = OutboxChoice(Filters.of(request).outbox)
        actor = _actor(request)
        try:
            result = outbox.run(
                lambda postroom: Operations(postroom).cancel(
                    message_id, actor=actor, consumer=consumer
                )
            )
        except PostroomError as error:
            self.message_user(request, explanation(error), messages.ERROR)
        else:
            for warning in result.warnings:
                self.message_user(request, explanation(warning.message), messages.WARNING)
            level = messages.SUCCESS if result.outcome == "cancelled" else messages.WARNING
            self.message_user(request, explanation(result.text), level)
        return HttpResponseRedirect(self._url("running", {"outbox": outbox.name}))

    def _attempts_page(self, request: HttpRequest, chosen: tuple[str, str] | None) -> HttpResponse:
        """Show all attempts or, for a confirmation, that of this consumer and id."""
        outbox = OutboxChoice(Filters.of(request).outbox)
        try:
            running = outbox.run(queries.read_attempts)
        except PostroomError as error:
            rows, warnings, is_readable = [], [explanation(error)], False
        else:
            rows = [
                self._attempt_row(request, outbox.name, attempt, running)
                for attempt in running_messages(running.workers)
                if chosen in {None, (attempt.consumer, attempt.message_id)}
            ]
            warnings = [explanation(warning.message) for warning in running.warnings]
            is_readable = True
        running_url = self._url("running", {"outbox": outbox.name})
        if chosen and is_readable and not rows:
            self.message_user(request, "That message is not running now.", messages.WARNING)
            return HttpResponseRedirect(running_url)
        context = {
            "title": "Cancel this attempt?" if chosen and rows else "Running attempts",
            "breadcrumb": "Running attempts",
            "outboxes": [(name, self._url("running", {"outbox": name})) for name in outbox.names],
            "rows": rows,
            "warnings": warnings,
            "is_readable": is_readable,
            "confirming": bool(chosen and rows),
            "may_cancel": self.has_discard_permission(request),
            "running_url": running_url,
            "list_url": self._url("changelist", {"outbox": outbox.name}),
        }
        return self._page(request, outbox, "running.html", context)

    def _attempt_row(
        self, request: HttpRequest, outbox: str, attempt: RunningMessage, running: queries.Running
    ) -> dict[str, object]:
        # A progress text may quote the payload, as an error may.
        progress = attempt.progress and self.redact_error(request, redacted(attempt.progress))
        cells = (
            attempt.message_id,
            attempt.handler,
            attempt.key or "-",
            attempt.consumer,
            attempt.process,
            str(attempt.attempt),
            progress or "-",
        )
        message_id = encodable(attempt.message_id)
        query = {"outbox": outbox, "consumer": attempt.consumer, "id": message_id}
        return {
            "cells": list(map(encodable, cells)),
            "started_at": attempt.started_at,
            "duration": span(running.at - attempt.started_at),
            "effects": cancel_effects(attempt, running.workers),
            "cancelled_by": attempt.cancelled_by,
            "cancel_url": self._url("cancel", query),
        }

    def _page(
        self, request: HttpRequest, outbox: OutboxChoice, template: str, values: dict[str, Any]
    ) -> HttpResponse:
        request.current_app = self.admin_site.name
        context = {
            **self.admin_site.each_context(request),
            "opts": self.opts,
            "subtitle": f"Outbox {outbox.name}" if len(outbox.names) > 1 else None,
        }
        return TemplateResponse(request, f"admin/postroom/deadletter/{template}", context | values)

    def _back(self, request: HttpRequest, query: QueryDict, text: str, level: int) -> HttpResponse:
        self.message_user(request, text, level)
        return HttpResponseRedirect(self._url("changelist", query))

    def _url(self, name: str, query: QueryDict | dict[str, str]) -> str:
        view = f"admin:postroom_deadletter_{name}"
        return reverse(view, current_app=self.admin_site.name, query=query)


def _may(request: Any, action: str) -> bool:
    return bool(request.user.has_perm(f"postroom.{action}_deadletter"))


def _actor(request: HttpRequest) -> str:
    return f"django:{request.user.get_username()}"


def _preview(request: HttpRequest, action: Action, outbox: OutboxChoice) -> Preview:
    if request.POST.get("select_across") == "1":
        filters = Filters.of(request)
        return outbox.run(lambda one: queries.preview_all(one, action, filters))
    picked = [Reference.decoded(one) for one in request.POST.getlist(ACTION_CHECKBOX_NAME)]
    preview = outbox.run(lambda one: queries.preview_picked(one, action, picked))
    if any(one.outbox != outbox.name for one in picked):
        raise InvalidOperation("the selection is from another outbox", fix="reload the list")
    return preview


def _result(action: Action, applied: Applied) -> str:
    text = f"{_DONE[action]} {counted(applied.changed, 'dead letter')}."
    if applied.skipped and has_outage(applied.warnings):
        text += f" {applied.skipped} stayed unchanged; repeat the action after the outage."
    elif applied.skipped:
        text += f" Skipped {applied.skipped} that had changed since the confirmation page."
    return text
