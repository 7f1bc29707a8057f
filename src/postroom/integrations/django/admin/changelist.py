"""The admin's list, filled from `Lists` in place of a queryset."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, cast

from django.contrib.admin.views.main import ChangeList
from django.core.paginator import Paginator
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.text import Truncator

from postroom._internal.printable import encodable
from postroom.errors import PostroomError
from postroom.integrations.django.admin.outboxes import OutboxChoice
from postroom.integrations.django.admin.queries import (
    CAUSE,
    OUTBOX,
    ROUTE,
    Filters,
    Page,
    read_page,
)
from postroom.integrations.django.admin.references import instance_of
from postroom.integrations.django.admin.text import explanation, place_of
from postroom.operations.dead.groups import DeadGroup
from postroom.operations.notices import Notice, first_line
from postroom.store import inbox_route

_MAX_PAGE = 1_000_000
_CAUSE_CHARACTERS = 90


class DeadLetterList(ChangeList):
    """One page of dead letters, with the filters beside it."""

    error: str | None = None
    """Why the list could not be read."""
    notices: Sequence[Notice] = ()

    def get_queryset(self, request: HttpRequest, *_: Any, **__: Any) -> QuerySet[Any]:  # noqa: ARG002
        """Return the model's empty queryset."""
        return self.root_queryset

    def get_results(self, request: HttpRequest) -> None:
        """Read the page; an error is shown in its place."""
        self._redact_error = partial(cast("Any", self.model_admin).redact_error, request)
        filters = Filters.of(request)
        outbox = OutboxChoice(filters.outbox)
        page, number = None, min(self.page_num, _MAX_PAGE)
        try:
            page = outbox.run(lambda one: read_page(one, filters, number, self.list_per_page))
        except PostroomError as error:
            self.error = explanation(error)
        notices = [Notice(code="discovery_failed", message=text) for text in outbox.problems]
        notices += page.listing.groups.warnings if page else ()
        self.notices = [replace(notice, message=explanation(notice.message)) for notice in notices]
        self._set_filters(filters, outbox, page)
        self._set_page(filters, outbox, page)

    def _set_page(self, filters: Filters, outbox: OutboxChoice, page: Page | None) -> None:
        messages = page.listing.messages if page else ()
        self.result_list = [
            instance_of(
                outbox.name, replace(dead, error=self._redact_error(first_line(dead.error)))
            )
            for dead in messages
        ]
        self.result_count = page.listing.total if page else 0
        self.page_num = page.number if page else 1
        self.paginator = Paginator(range(self.result_count), self.list_per_page)
        self.multi_page = self.result_count > self.list_per_page
        self.show_all = self.can_show_all = self.show_full_result_count = False
        narrowed = page and (filters.term or self.has_active_filters)
        self.full_result_count = None if narrowed else self.result_count
        self.show_admin_actions = bool(messages)

    def _set_filters(self, filters: Filters, outbox: OutboxChoice, page: Page | None) -> None:
        specs: list[Any] = []
        if len(outbox.names) > 1:
            names = {name: name for name in outbox.names}
            specs.append(_Filter("outbox", OUTBOX, outbox.name, names, resets=(ROUTE, CAUSE)))
        if page and (page.groups or filters.route or filters.cause):
            routes = {route: place_of(route) for route in sorted(map(_route_of, page.groups))}
            causes = {
                one.id: _label(replace(one, cause=self._redact_error(one.cause)), filters)
                for one in page.listing.groups.groups
            }
            specs += [
                _Filter("consumer or route", ROUTE, filters.route, _all(routes), resets=(CAUSE,)),
                _Filter("cause", CAUSE, filters.cause, _all(causes)),
            ]
        self.filter_specs, self.has_filters = specs, bool(specs)
        self.has_active_filters = bool(filters.route or filters.cause)
        self.clear_all_filters_qs = self.get_query_string(remove=[ROUTE, CAUSE])


@dataclass(frozen=True, slots=True)
class _Filter:
    """What the admin's template needs of a list filter."""

    title: str
    parameter: str
    value: str
    labels: Mapping[str, str]
    resets: Sequence[str] = ()
    """The parameters whose values belong to the current choice."""
    template: str = "admin/filter.html"

    def choices(self, changelist: ChangeList) -> Iterator[dict[str, object]]:
        for value, label in self.labels.items():
            query = changelist.get_query_string({self.parameter: value or None}, self.resets)
            yield {"selected": value == self.value, "query_string": query, "display": label}


def _all(labels: Mapping[str, str]) -> Mapping[str, str]:
    return {"": "All", **labels}


def _route_of(group: DeadGroup) -> str:
    return group.route or inbox_route(group.consumer or "")


def _label(group: DeadGroup, filters: Filters) -> str:
    place = "" if filters.route else f"{place_of(_route_of(group))}: "
    return f"{place}{Truncator(encodable(group.cause)).chars(_CAUSE_CHARACTERS)} ({group.count})"
