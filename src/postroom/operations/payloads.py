"""Render payloads in time and memory proportional to their size."""

import base64
import json
import math
import re
from dataclasses import dataclass
from itertools import accumulate

from postroom.message import Message, is_sensitive

HIDDEN = "The payload is hidden, because the message is sensitive."
MAX_INDENTED = 65_536
"""Bytes up to which JSON is indented: indenting multiplies its size by its depth."""
_MAX_DEPTH = 64
"""Deeper JSON is shown as text, because it would break the parsers that read our output."""
_NOT_BRACKETS = re.compile(r'"(?:[^"\\]++|\\.)*+"|[^"\[\]{}]++')
_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"|\{\s*+\}|\[\s*+\]|[\[\]{},:]|[^\s"\[\]{},:]++')
_STEPS = {"[": 1, "{": 1, "]": -1, "}": -1}


@dataclass(frozen=True, slots=True)
class Payload:
    """A payload that is parsed only when it is printed."""

    data: bytes
    content_type: str
    is_hidden: bool = False
    is_tombstone: bool = False
    decoded: bytes | None = None
    """A binary payload as JSON, if a codec has read it."""
    decoding_error: str = ""

    @classmethod
    def of(cls, message: Message) -> Payload:
        """Return the payload to display; that of a sensitive message has no data."""
        if is_sensitive(message):
            return cls(b"", message.content_type, is_hidden=True)
        is_tombstone = not message.payload and message.broker_fields.tombstone
        return cls(message.payload, message.content_type, is_tombstone=is_tombstone)

    @property
    def is_binary(self) -> bool:
        """Whether it is not UTF-8, so that `readable` returns base64."""
        try:
            (self.decoded or self.data).decode()
        except UnicodeDecodeError:
            return True
        return False

    def fields(self) -> dict[str, object]:
        """Return the fields of a JSON document; `payload` stays unparsed until it is encoded."""
        if self.is_hidden:
            return {"payload_hidden": True}
        fields = self._stored_fields()
        if self.decoded is not None and _is_portable_json(self.decoded.decode(errors="replace")):
            fields["payload"] = self
        if self.decoding_error:
            fields["payload_error"] = self.decoding_error
        return fields

    def _stored_fields(self) -> dict[str, object]:
        try:
            text = self.data.decode()
        except UnicodeDecodeError:
            return {"payload_base64": base64.b64encode(self.data).decode()}
        # The text keeps numbers as they are written: a float would change 0.10.
        if "json" in self.content_type and _is_portable_json(text):
            return {"payload": self, "payload_text": text}
        return {"payload_text": text}

    def parsed(self) -> object:
        """Return the value of a payload that `fields` found to be JSON."""
        return json.loads((self.decoded or self.data).decode(errors="replace"))

    def readable(self) -> str:
        """Return indented JSON, the text, or base64."""
        if self.is_hidden:
            return HIDDEN
        if self.is_tombstone:
            return "The message is a tombstone, which has no payload."
        if self.decoded is not None:
            return Payload(self.decoded, "application/json").readable()
        if self.decoding_error:
            stored = Payload(self.data, self.content_type).readable()
            return f"{stored}\n\nThe payload was not decoded: {self.decoding_error}"
        fields = self._stored_fields()
        if fields.pop("payload", None) and len(self.data) <= MAX_INDENTED:
            return _indented(self.data.decode())
        return str(fields.popitem()[1])


def _indented(text: str) -> str:
    """Indent valid JSON without parsing it, which would round numbers and drop repeated keys."""
    parts, depth = [], 0
    for token in _TOKEN.findall(text):
        depth += _STEPS.get(token, 0)
        line = "\n" + "  " * depth
        if token.startswith('"'):
            parts.append(json.dumps(json.loads(token), ensure_ascii=False))
        elif token in {"{", "[", ","}:
            parts.append(token + line)
        elif token in {"}", "]"}:
            parts.append(line + token)
        else:
            parts.append(": " if token == ":" else "".join(token.split()))  # noqa: S105
    return "".join(parts)


def _is_portable_json(text: str) -> bool:
    try:
        json.loads(text, parse_float=_finite, parse_constant=_finite)
    except ValueError, RecursionError:
        return False
    depths = accumulate(map(_STEPS.__getitem__, _NOT_BRACKETS.sub("", text)))
    return max(depths, default=0) <= _MAX_DEPTH


def _finite(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError("JSON has no NaN or infinity")
    return number
