"""Write and evaluate the part of a queue's policy that lets SNS deliver to it."""

import json
from fnmatch import fnmatchcase
from typing import Any

from postroom.brokers.sqs.client import Fields

_SNS = "sns.amazonaws.com"
_MATCHING = frozenset({"ArnEquals", "ArnLike", "StringEquals", "StringLike"})


def with_statement(policy: str, queue_arn: str, topic_pattern: str) -> str:
    """Return the policy with a statement that admits these topics; others are kept."""
    document = json.loads(policy or "{}")
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": _SNS},
        "Action": "sqs:SendMessage",
        "Resource": queue_arn,
        "Condition": {"ArnLike": {"aws:SourceArn": topic_pattern}},
    }
    others = [other for other in _as_list(document.get("Statement")) if other != statement]
    return json.dumps({"Version": "2012-10-17", **document, "Statement": [*others, statement]})


def admits(policy: str, queue_arn: str, topic_arn: str) -> bool | None:
    """Return whether the topic may send to the queue; None if that depends on unknown elements."""
    effects: dict[str, set[bool | None]] = {"Allow": set(), "Deny": set()}
    try:
        for statement in _as_list(json.loads(policy or "{}").get("Statement")):
            effects[statement["Effect"]].add(_applies(statement, queue_arn, topic_arn))
    except ValueError, LookupError, TypeError, AttributeError:
        return None
    if True in effects["Deny"] or effects["Allow"] <= {False}:
        return False
    return True if True in effects["Allow"] and None not in effects["Deny"] else None


def _applies(statement: Fields, queue_arn: str, topic_arn: str) -> bool | None:
    principal = statement.get("Principal", "*")
    principals = [*principal.values()] if isinstance(principal, dict) else [principal]
    actions = [action.lower() for action in _as_list(statement.get("Action", "*"))]
    results = {
        any(_matches(_SNS, names) for names in principals),
        _matches("sqs:sendmessage", actions),
        _matches(queue_arn, statement.get("Resource", "*")),
        *(None for name in statement if name.startswith("Not")),
        *(
            _holds(operator, key.lower(), values, topic_arn)
            for operator, conditions in statement.get("Condition", {}).items()
            for key, values in conditions.items()
        ),
    }
    if False in results:
        return False
    return None if None in results else True


def _holds(operator: str, key: str, values: Any, topic_arn: str) -> bool | None:
    if (operator, key) == ("Bool", "aws:securetransport"):
        return "true" in {str(value).lower() for value in _as_list(values)}
    account = topic_arn.split(":")[4]
    known = {"aws:sourcearn": topic_arn, "aws:sourceaccount": account, "aws:sourceowner": account}
    positive = operator.replace("Not", "")
    if key not in known or positive not in _MATCHING:
        return None
    if positive == "StringEquals":
        return (known[key] in _as_list(values)) == (operator == positive)
    return _matches(known[key], values) == (operator == positive)


def _matches(text: str, patterns: Any) -> bool:
    return any(fnmatchcase(text, pattern) for pattern in _as_list(patterns))


def _as_list(value: Any) -> list[Any]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
