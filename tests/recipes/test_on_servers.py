"""The three recipes, copied into a project and run by `postroom run` on PostgreSQL and NATS."""

import asyncio
import json
import shutil

import psycopg
import pytest

from tests.support import nats
from tests.support.manual import ROOT, run, running, wait
from tests.support.servers import nats_servers, needed

APPLICATION = """
import os
from dataclasses import dataclass
from datetime import timedelta

import boto3
from sqlalchemy import text

from circuit_breaker import CircuitBreaker, CircuitOpen
from encrypted_payloads import UnknownKey, encrypted
from large_payloads import CLIENT_CONFIG, DownloadTooSlow, LargePayloads
from postroom import Backoff, Postroom, RetryPolicy, message

session = boto3.Session("test", "dummy-secret", region_name="us-east-1")
s3 = session.client("s3", endpoint_url=os.environ["S3_ENDPOINT"], config=CLIENT_CONFIG)
storage = LargePayloads(client=s3, bucket=os.environ["BUCKET"])
secret = encrypted({"old": b"1" * 32, "new": b"2" * 32}, current=os.environ.get("KEY", "new"))
app = Postroom.from_url(os.environ["DATABASE_URL"], broker=os.environ["BROKER_URL"])
archive = app.consumer(
    "archive",
    on_dead="continue",
    errors={CircuitOpen: "pause", UnknownKey: "retry", DownloadTooSlow: "retry"},
    retry=RetryPolicy(max_attempts=2, backoff=Backoff(initial=timedelta(milliseconds=50))),
)
CircuitBreaker(ValueError, open_for=timedelta(seconds=1)).protect(archive)

@message("scanned", topic=os.environ["TOPIC"], codec=storage.codec)
@dataclass
class Scanned:
    text: str

@message("diagnosed", topic=os.environ["TOPIC"], codec=secret, sensitive=True)
@dataclass
class Diagnosed:
    text: str

@archive.on(Scanned)
@archive.on(Diagnosed)
def store(event, context):
    if event.text == "bad":
        raise ValueError
    context.connection.execute(text("insert into lengths values (:n)"), {"n": len(event.text)})

if __name__ == "__main__":
    with app.begin() as session:
        session.execute(text("create table if not exists lengths (length integer)"))
        app.put(session, *[Diagnosed("bad")] * 8, *[Diagnosed("measles")] * 26, key="ada")
        app.put(session, Scanned("x" * 20_000_000), key="ada")
"""


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("server", needed(nats_servers(), "NATS"))
def test_all_three_in_one_worker(tmp_path, monkeypatch, postgresql, storage, s3_endpoint, server):
    shutil.copytree(ROOT / "examples/recipes", tmp_path, dirs_exist_ok=True)
    (tmp_path / "shop.py").write_text(APPLICATION)
    names = nats.sandbox(server.url)
    monkeypatch.setenv("DATABASE_URL", postgresql)
    monkeypatch.setenv("BROKER_URL", f"{server.url}?stream={names.stream}&subjects={names.topic}")
    monkeypatch.setenv("TOPIC", names.topic)
    monkeypatch.setenv("S3_ENDPOINT", s3_endpoint)
    monkeypatch.setenv("BUCKET", storage.bucket)
    expected = [len("measles")] * 52 + [20_000_000] * 2

    def lengths():
        with psycopg.connect(postgresql) as connection:
            return sorted(row[0] for row in connection.execute("select length from lengths"))

    def dead_count():
        return json.loads(run("postroom --app shop:app dead list --json", tmp_path))["total"]

    try:
        run("postroom --app shop:app init && postroom --app shop:app topology --apply", tmp_path)
        run("KEY=old python shop.py && KEY=new python shop.py", tmp_path)
        with running(tmp_path, "postroom", "--app", "shop:app", "run"):
            wait(lambda: len(lengths()) >= len(expected))

        assert (lengths(), dead_count()) == (expected, 16)
        assert "CircuitOpen" in (tmp_path / "log").read_text()
    finally:
        asyncio.run(names.remove())
