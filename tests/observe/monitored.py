"""A shop with a running monitor, and helpers to read its metrics."""

from contextlib import asynccontextmanager

from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families

from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.operations import Monitor
from postroom.stores.sqlite import SqliteStore
from tests.support import probing


def samples(text):
    """Return the values by series, written as `name{label=value,...}` without `postroom_`."""
    found = {}
    for family in text_string_to_metric_families(text):
        if family.name == "process_start_time_seconds":
            continue  # the client's own; without its prefix, ours has the same name
        for one in family.samples:
            labels = ",".join(f"{name}={value}" for name, value in sorted(one.labels.items()))
            series = one.name.removeprefix("postroom_") + (f"{{{labels}}}" if labels else "")
            assert series not in found
            found[series] = one.value
    return found


def problems(values):
    """Return the labels of each series of `postroom_problems` among these samples."""
    prefix = "problems{code="
    return {series[len(prefix) : -1] for series in values if series.startswith(prefix)}


class Endpoint:
    def __init__(self, url):
        self.url = url

    async def health(self):
        code, report = await probing.probe(self.url, "health")
        return code, report["status"], report["reasons"]

    async def metrics(self):
        return samples(await self.text())

    async def text(self):
        code, headers, body = await probing.ask(self.url, "GET /metrics HTTP/1.1\n\n")
        assert (code, headers["Content-Type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
        return body


@asynccontextmanager
async def monitored(postroom, *consumers):
    monitor = Monitor(postroom, *consumers, registry=CollectorRegistry())
    async with monitor.running("127.0.0.1:0") as url:
        await monitor.health()  # or a later request could share the reading that began at the start
        yield Endpoint(url)


def consumer_in(path, name="billing", **options):
    return Consumer(name, begin=sqlite3_transactions(path), store=SqliteStore(path), **options)
