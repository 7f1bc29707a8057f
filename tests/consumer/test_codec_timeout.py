"""A blocking codec chooses how long a consumer waits for it, and what errors call its server."""

import threading
from dataclasses import dataclass
from datetime import timedelta

import pytest

from postroom import Codec, Source, events, message
from postroom.codecs import blocking, decode, encode
from postroom.errors import CodecUnavailable, SettingsError
from tests.support.foreign_messages import bare_consumer, until


def report_class(key=None, **options):
    @message(
        "codec-timeout.report", key=key, topic="reports", codec=Codec(blocking=True, **options)
    )
    @dataclass
    class Report:
        customer: str

    return Report


@pytest.mark.parametrize("key", [None, "customer"], ids=["for the handler", "for the key"])
async def test_a_consumer_pauses_after_the_codecs_timeout(simple, key):
    answered = threading.Event()
    timeout = timedelta(milliseconds=50)
    report = report_class(
        key, decode=lambda _: answered.wait(), decode_timeout=timeout, server_label="S3"
    )
    consumer = bare_consumer(simple, source=Source())
    consumer.on(report)(lambda _event: None)
    await simple.publish(encode(report("ada")))

    await simple.consume(consumer, until=until(simple, events.ConsumerPaused, 1))
    answered.set()

    pause = next(event for event in simple.events if isinstance(event, events.ConsumerPaused))
    assert "has waited 0.05 s for S3" in pause.error


async def test_work_for_several_codecs_gets_the_longest_timeout():
    answered = threading.Event()
    codecs = [
        Codec(decode_timeout=timedelta(milliseconds=10)),
        Codec(decode_timeout=timedelta(milliseconds=20), server_label="S3"),
    ]

    with pytest.raises(CodecUnavailable, match=r"0\.02 s for its schema registry or S3"):
        await blocking.decode_in_thread(answered.wait, codecs)
    answered.set()


@pytest.mark.parametrize(
    ("options", "server"), [({}, "its schema registry"), ({"server_label": "S3"}, "S3")]
)
def test_an_outage_names_the_server(options, server):
    def fail(*_):
        raise ConnectionError

    report = report_class(encode=fail, decode=fail, **options)

    with pytest.raises(CodecUnavailable, match=f"cannot use {server}:"):
        encode(report("ada"))
    with pytest.raises(CodecUnavailable, match=f"cannot use {server}:"):
        decode(encode(report_class()("ada")), report)


@pytest.mark.parametrize("timeout", [timedelta(0), timedelta(seconds=-1), 30, None])
def test_a_timeout_must_be_a_positive_timedelta(timeout):
    with pytest.raises(SettingsError, match="decode_timeout must be"):
        Codec(decode_timeout=timeout)


def test_a_subclass_may_have_its_own_server_property():
    class S3Codec(Codec):
        @property
        def server(self):
            return "s3.example"

    assert S3Codec().server == "s3.example"
