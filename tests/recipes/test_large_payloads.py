"""examples/recipes/large_payloads.py, on moto."""

import time
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import timedelta
from types import SimpleNamespace

import pytest
from botocore.awsrequest import AWSResponse
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from examples.recipes.large_payloads import HEADER, DownloadTooSlow, ObjectUnreadable
from postroom import Postroom, Query, events, message
from postroom.codecs import decode, encode
from postroom.errors import CodecUnavailable, Undecodable
from postroom.lab.servers.postgresql import free_port
from tests.consumer.conftest import SHORT
from tests.recipes.reports import errors_of, handled_customers, report_class
from tests.recipes.s3 import client_for, object_paths
from tests.support.manual import blocks

LONG = "x" * 1000


def refuse(storage, operation, *, status, times):
    """Answer the next requests in place of S3."""
    body = SimpleNamespace(stream=lambda: [b"<Error><Code>Refused</Code></Error>"])
    responses = iter([AWSResponse("", status, {}, body) for _ in range(times)])
    storage.client.meta.events.register(
        f"before-send.s3.{operation}", lambda **_: next(responses, None)
    )


def before_download(storage, function):
    storage.client.meta.events.register("before-send.s3.GetObject", lambda **_: function())


def test_only_a_large_payload_goes_to_s3(storage):
    report = report_class(storage.codec)
    small, large = report("ada", "short"), report("ada", LONG)

    sent_large = encode(large)
    sent_small = encode(small, headers=sent_large.headers)

    assert sent_small.payload == b'{"customer":"ada","text":"short"}'
    assert object_paths(storage) == [f"payloads/{sent_large.headers[HEADER]}"]
    assert [decode(sent_small, report), decode(sent_large, report)] == [small, large]


async def test_an_async_put_uploads_bytes(simple, storage):
    @message("recipes.scanned", codec=storage.codec)
    @dataclass
    class Scanned:
        pdf: bytes

    app = Postroom(store=simple.store, broker=simple.broker)
    engine = create_async_engine(f"sqlite+aiosqlite:///{simple.path}")

    async with async_sessionmaker(engine).begin() as session:
        await app.put(session, Scanned(bytes(range(256))))
    await engine.dispose()

    (row,) = await simple.store.find(Query(), limit=9)
    assert HEADER in row.message.headers
    assert decode(row.message, Scanned) == Scanned(bytes(range(256)))


def test_a_consumer_without_the_codec_gets_no_empty_event(storage):
    sent = encode(report_class(storage.codec)("ada", LONG))

    with pytest.raises(Undecodable):
        decode(sent, report_class(None))


def test_a_repeated_id_does_not_change_the_first_object(storage):
    report = report_class(storage.codec)

    first = encode(report("ada", LONG), id="report-1")
    encode(report("bob", LONG), id="report-1")

    assert decode(first, report).customer == "ada"


@pytest.mark.parametrize("status", [403, 503])
async def test_an_outage_pauses_and_makes_no_dead_letter(simple, storage, status):
    report = report_class(storage.codec)
    refuse(storage, "GetObject", status=status, times=SHORT.max_attempts + 1)

    customers = await handled_customers(simple, report, [report("ada", LONG)])

    assert customers == ["ada"]
    assert "S3 refused" in errors_of(simple, events.ConsumerPaused)[0]


def test_a_put_fails_while_s3_is_unreachable(storage):
    with closing(client_for(f"http://127.0.0.1:{free_port()}")) as client:
        report = report_class(replace(storage, client=client).codec)

        with pytest.raises(CodecUnavailable, match="S3 cannot be used"):
            encode(report("ada", LONG))


async def test_a_slow_download_fails_alone(simple, storage):
    limit = timedelta(milliseconds=10)
    report = report_class(replace(storage, download_timeout=limit).codec)
    before_download(storage, lambda: time.sleep(limit.total_seconds()))
    reports = [report("ada", LONG), report("bob", "short")]

    customers = await handled_customers(simple, report, reports, errors={DownloadTooSlow: "retry"})

    assert customers == ["bob"]
    assert simple.count(events.HandlerFailed) == SHORT.max_attempts - 1
    assert simple.count(events.ConsumerPaused) == 0


@pytest.mark.parametrize(("class_key", "expected"), [("customer", 2), (None, 1)])
async def test_a_key_in_the_put_saves_a_download(simple, storage, class_key, expected):
    report = report_class(storage.codec, key=class_key)
    downloads = []
    before_download(storage, lambda: downloads.append(1))

    await handled_customers(simple, report, [encode(report("ada", LONG), key="ada")])

    assert len(downloads) == expected


async def test_erase_deletes_one_keys_objects_and_their_messages_die(simple, storage):
    report = report_class(storage.codec)
    messages = [encode(report(name, LONG), key=name) for name in ("ada", "adam")]

    erased = storage.erase("ada")

    assert erased == 1
    assert await handled_customers(simple, report, messages) == ["adam"]
    assert "deleted or archived" in errors_of(simple, events.DeadLettered)[0]


def test_the_guides_expiry_covers_the_objects_and_outlasts_retention(storage):
    (rule,) = (block for block in blocks("docs/guides/recipes.md") if "Lifecycle" in block.text)
    encode(report_class(storage.codec)("ada", LONG))

    exec(rule.text, {"s3": storage.client, "storage": storage})  # noqa: S102 - our own page

    (stored,) = storage.client.get_bucket_lifecycle_configuration(Bucket=storage.bucket)["Rules"]
    assert object_paths(storage)[0].startswith(stored["Filter"]["Prefix"])
    assert stored["Expiration"]["Days"] > 30


def test_a_changed_object_is_refused(storage):
    report = report_class(storage.codec)
    sent = encode(report("ada", LONG))

    storage.client.put_object(Bucket=storage.bucket, Key=object_paths(storage)[0], Body=b"{}")

    with pytest.raises(ObjectUnreadable, match="has changed"):
        decode(sent, report)


@pytest.mark.parametrize("name", ["", "../other", "x" * 2000], ids=["empty", "path", "long"])
def test_a_malformed_name_is_no_outage(storage, name):
    report = report_class(storage.codec)
    sent = encode(report("ada", "short")).with_headers({HEADER: name})

    with pytest.raises(ObjectUnreadable, match="not the name"):
        decode(sent, report)
