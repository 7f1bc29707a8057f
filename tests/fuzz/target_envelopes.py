"""CloudEvents envelopes and foreign JSON.

An input is a content type, an encoding and a payload; `|` and kombu's compression may follow the
encoding.
"""

import gzip
import zlib
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime

from postroom.codecs import decode, received
from postroom.codecs.envelope import flaw
from postroom.codecs.foreign import envelope_types
from postroom.errors import Undecodable
from postroom.message import Message

_EVENT = b'application/cloudevents+json\n\n{"specversion":"1.0","id":"1","source":"/s","type":"t",'
_DATA = b'{"at":"2026-12-31T23:59:59.9999999Z","parts":[{"at":null}]}'
SEEDS = [
    _EVENT + b'"data":%s}' % _DATA,
    _EVENT + b'"data_base64":"e30="}',
    _EVENT + b'"datacontenttype":"text/plain; charset=utf-16","data":"{}"}',
    b'application/vnd.masstransit+json\n\n\xef\xbb\xbf{"messageType":["t"],"message":%s}' % _DATA,
    b"application/json\ngzip:UTF-8\n" + gzip.compress(_DATA, mtime=0),
    b"text/plain; charset=latin-1\ndeflate\n\xab\xae\x05\x00",
    b"\n\n" + b'{"parts":[' * 2000 + _DATA + b"]}" * 2000,
    b'"application/json"\n\n' + _DATA,
    b'"application/cloudevents+json"\n\n{}',
    b"application/json\n\n",
    b"\n\n\0\0\0\0\x07" + _DATA,
    b"\nutf-8\n\0\0\0\0\x07\x80\x01",
    b"application/json; charset=UTF-16\n\n" + _DATA.decode().encode("utf-16-be"),
    b"application/json\nutf-8|application/x-gzip\n" + zlib.compress(_DATA),
    b"application/json\nutf-8|application/x-bz2\nBZh9\xff",
]


@dataclass
class Event:
    at: datetime | None = None
    parts: list[Event] = field(default_factory=list)


def check(data: bytes) -> None:
    content_type, encoding, payload = [*data.split(b"\n", 2), b"", b""][:3]
    labels, _, compression = encoding.decode("latin-1").partition("|")
    message = Message(
        id="1",
        type="t",
        payload=payload,
        content_type=content_type.decode("latin-1"),
        headers={"content-encoding": labels, "compression": compression},
    )
    assert all(isinstance(name, str) for name in envelope_types(message))
    opened = received(message, typed=False)
    assert bool(opened.id) == (flaw(message) is None)
    with suppress(Undecodable):
        assert isinstance(decode(opened, Event), Event)
