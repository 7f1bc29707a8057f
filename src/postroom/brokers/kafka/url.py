"""The `kafka://` URL, whose query holds librdkafka properties."""

import os
import re
from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import parse_qsl

from postroom.brokers.url import BrokerUrl

USERNAME = "POSTROOM_KAFKA_USERNAME"
PASSWORD = "POSTROOM_KAFKA_PASSWORD"  # noqa: S105 - the name of a variable

_QUERY = re.compile(r"\?(?=[a-z0-9._]+=)")
"""A bare question mark may be part of a password."""


class KafkaUrl(BrokerUrl):
    """The parts of a `kafka://` URL."""

    PORTS = dict.fromkeys(("kafka", "kafka+ssl"), 9092)
    TLS_SCHEMES = ("kafka+ssl",)
    EXAMPLE = "kafka://host:9092 or kafka://user:password@one:9092,two:9092"

    @property
    def properties(self) -> dict[str, str]:
        """The librdkafka properties in the query."""
        return dict(parse_qsl(self.query, keep_blank_values=True))


def parse(text: str, environ: Mapping[str, str] = os.environ) -> KafkaUrl:
    """Parse a URL or a list of URLs; the environment fills in missing credentials."""
    urls, *query = _QUERY.split(text, maxsplit=1)
    url = KafkaUrl.split(urls)
    return replace(
        url,
        username=environ.get(USERNAME) if url.username is None else url.username,
        password=environ.get(PASSWORD) if url.password is None else url.password,
        query="".join(query),
    )
