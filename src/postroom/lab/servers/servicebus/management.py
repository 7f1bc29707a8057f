"""The management API that `ServiceBusAdministrationClient` calls."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from urllib.parse import parse_qs, unquote, urlsplit
from xml.etree.ElementTree import Element

from postroom.lab.servers.servicebus import access, atom
from postroom.lab.servers.servicebus.errors import Condition, Refused, not_found
from postroom.lab.servers.servicebus.namespace import SUBSCRIPTIONS, Entity, Namespace, Rule
from postroom.lab.servers.servicebus.settings import Kind, Settings, check_name

_Response = tuple[int, Element | None]
_BELOW_TOPIC = re.compile(r"(.+?)/subscriptions(?:/(.+?)(/rules(?:/(.+))?)?)?", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request; header names are in lower case."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes

    @property
    def updates(self) -> bool:
        """Whether a PUT replaces instead of creating."""
        return "if-match" in self.headers


def answer(namespace: Namespace, request: Request) -> _Response:
    """Carry out a request; return the status and the document. Raises Refused."""
    given = unquote(urlsplit(request.target).path).strip("/")
    path = given.lower()
    access.require([access.verify(request.headers.get("authorization", ""))], "Manage", path)

    def describe(entity: Entity) -> Element:
        return atom.entity_entry(namespace, entity)

    if path == "$namespaceinfo":
        return 200, atom.namespace_entry(namespace)
    if path in {"$resources/queues", "$resources/topics"}:
        kind = "Queue" if path.endswith("queues") else "Topic"
        chosen = {key: one for key, one in namespace.entities.items() if one.settings.kind == kind}
        return _page(request, chosen, describe)
    below = _BELOW_TOPIC.fullmatch(given)
    if below is None:
        return _entity(namespace, request, path, given, subscription=False)
    topic = namespace.topic(below[1].lower())
    if below[2] is None:
        return _page(request, topic.subscriptions, describe)
    if below[3] is None:
        return _entity(namespace, request, path, below[2], subscription=True)
    return _rules(
        namespace.entity(topic.path + SUBSCRIPTIONS + below[2].lower()), request, below[4]
    )


def _entity(
    namespace: Namespace, request: Request, path: str, name: str, *, subscription: bool
) -> _Response:
    if request.method == "DELETE":
        namespace.delete(namespace.entity(path))
        return 200, None
    if request.method != "PUT":
        if path not in namespace.entities and not subscription:
            return 200, atom.feed([], {})  # what Azure answers instead of 404
        return 200, atom.entity_entry(namespace, namespace.entity(path))
    description = atom.description_in(request.body)
    kind: Kind = "Topic" if atom.name_of(description) == "TopicDescription" else "Queue"
    if subscription:
        kind = "Subscription"
    check_name(kind, name)
    settings = Settings(kind, namespace.tier, atom.values_in(description))
    if request.updates:
        entity = namespace.entity(path)
        namespace.update(entity, settings)
        return 200, atom.entity_entry(namespace, entity)
    rules = [atom.first_rule(description)] if subscription else []
    entity = namespace.create(path, name if subscription else path, settings)
    entity.rules.update({rule.name.lower(): rule for rule in rules})
    return 201, atom.entity_entry(namespace, entity)


def _rules(subscription: Entity, request: Request, name: str | None) -> _Response:
    if name is None:
        return _page(request, subscription.rules, _describe_rule)
    rules, key = subscription.rules, name.lower()
    creates = request.method == "PUT" and not request.updates
    if creates and key in rules:
        raise Refused(Condition.EXISTS, f"The messaging entity '{name}' already exists.")
    if not creates and key not in rules:
        raise not_found(f"{subscription.path}/rules/{name}")
    if request.method == "DELETE":
        del rules[key]
        return 200, None
    if request.method == "PUT":
        if name != atom.DEFAULT_RULE:
            check_name("Rule", name)
        rules[key] = atom.rule(name, atom.description_in(request.body))
    return 201 if creates else 200, _describe_rule(rules[key])


def _describe_rule(rule: Rule) -> Element:
    return atom.entry(rule.name, rule.description)


def _page[T](
    request: Request, items: Mapping[str, T], describe: Callable[[T], Element]
) -> _Response:
    target = urlsplit(request.target)
    query = parse_qs(target.query)
    skip, top = int(query.get("$skip", ["0"])[0]), int(query.get("$top", ["100"])[0])
    base = f"http://{request.headers.get('host')}{target.path}"
    links = {"self": f"{base}?{target.query}"}
    if skip + top < len(items):
        links["next"] = f"{base}?$skip={skip + top}&$top={top}"
    return 200, atom.feed((describe(items[key]) for key in sorted(items)[skip : skip + top]), links)
