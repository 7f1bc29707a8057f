"""Show Protobuf, Avro and other binary payloads as JSON, with the application's codecs."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from postroom._internal.printable import printable
from postroom._internal.redact import redacted
from postroom.codecs.blocking import in_thread
from postroom.codecs.custom import decode_payload
from postroom.codecs.protobuf import loaded_class
from postroom.codecs.serializers import codec_of, to_readable_json
from postroom.consumer import Consumer
from postroom.errors import CodecUnavailable
from postroom.message import Codec, Message, declared_types, message_type
from postroom.operations.payloads import Payload

_TIMEOUT_SECONDS = 10.0


class PayloadDecoder:
    """For one command or page; after a registry has failed, it does not ask again."""

    def __init__(self, consumers: Iterable[Consumer] = ()) -> None:
        """Use the classes of these consumers' handlers first, then any loaded class."""
        self._consumers = list(consumers)
        self._outage = ""

    async def payload_of(self, message: Message) -> Payload:
        """Return the payload to display, with its decoded form or the reason that it has none."""
        payload = Payload.of(message)
        classes = self._classes_of(message)
        codecs = [codec for codec in map(codec_of, classes) if codec and not codec.is_json]
        codec = next((codec for codec in codecs if codec.decode), None)
        if codec is None or payload.is_hidden or payload.is_tombstone:
            return payload
        if any(declared and declared.sensitive for declared in map(message_type, classes)):
            return replace(payload, data=b"", is_hidden=True)
        if codec.blocking and self._outage:
            return replace(payload, decoding_error=self._outage)
        try:
            decoded = await in_thread(
                lambda: _as_json(codec, message), _TIMEOUT_SECONDS, codec.server_label
            )
        except CodecUnavailable as error:
            self._outage = error.reason
            return replace(payload, decoding_error=error.reason)
        except Exception as error:  # noqa: BLE001 - the application's code
            return replace(payload, decoding_error=printable(redacted(str(error))))
        return replace(payload, decoded=decoded)

    def _classes_of(self, message: Message) -> list[Any]:
        registrations = (consumer.handlers.find(message) for consumer in self._consumers)
        handled = [entry.into for entry in registrations if entry is not None and entry.into]
        declared = [cls for cls, kind in declared_types().items() if message.type in kind.names]
        generated = loaded_class(message.type)
        return [*handled, *reversed(declared), *([generated] if generated else [])]


def _as_json(codec: Codec, message: Message) -> bytes:
    """Stop before the conversion to the class, which may be what made it a dead letter."""
    result = decode_payload(codec, message)
    if isinstance(result, str):
        return result.encode()
    return result if isinstance(result, bytes) else to_readable_json(result)
