"""The table of what differs between brokers, as the drivers declare it.

`python -m tests.docs.broker_table` writes it into the page.
"""

import ast
import inspect
import textwrap
from collections.abc import Mapping
from itertools import pairwise

from postroom.broker import BrokerFeatures
from postroom.drivers import open_broker
from tests.docs.generated import ROOT, filled

PAGE = ROOT / "docs/drivers/index.md"
BROKERS: Mapping[str, str] = {
    "memory": "memory:",
    "embedded": "sqlite:///broker.db",
    "RabbitMQ": "amqp://127.0.0.1/",
    "Kafka": "kafka://127.0.0.1",
    "NATS": "nats://127.0.0.1",
    "Redis": "redis://127.0.0.1/",
    "Service Bus": "servicebus://shop",
    "SQS": "sqs://eu-west-1",
}
# The generated reference describes the others, which matter mainly to the authors of drivers.
SHOWN = (
    "ordered_by_key",
    "spreads_keys",
    "ordered_across_topics",
    "retry_holds_key",
    "counts_attempts",
    "reports_unroutable",
    "max_message_bytes",
)


def table() -> str:
    """Return the table, one row for each shown feature."""
    features = {name: open_broker(url).features for name, url in BROKERS.items()}
    lines = ["| | " + " | ".join(features) + " |", "|---" * (len(features) + 1) + "|"]
    meanings = _meanings()
    for field in SHOWN:
        cells = " | ".join(_cell(getattr(one, field)) for one in features.values())
        lines.append(f"| `{field}`: {meanings[field]} | {cells} |")
    return "\n".join(lines) + "\n"


def written() -> str:
    """Return the page with the table in it."""
    return filled(PAGE, lambda _part: table())


def _meanings() -> dict[str, str]:
    """Return each feature's own description."""
    source = ast.parse(textwrap.dedent(inspect.getsource(BrokerFeatures)))
    body = source.body[0].body if isinstance(source.body[0], ast.ClassDef) else []
    found: dict[str, str] = {}
    for field, text in pairwise(body):
        if isinstance(field, ast.AnnAssign) and isinstance(field.target, ast.Name):
            assert isinstance(text, ast.Expr)
            said = ast.literal_eval(text.value).rstrip(".")
            found[field.target.id] = said[0].lower() + said[1:]
    return found


def _cell(value: object) -> str:
    match value:
        case True:
            return "yes"
        case False:
            return "no"
        case None:
            return "None"
        case int():
            return f"{value:,}"
    return str(value)


if __name__ == "__main__":
    PAGE.write_text(written())
