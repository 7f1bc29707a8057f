"""Any SQS body and attribute give a message that survives its dead letter."""

from postroom.brokers.sqs import mapping
from postroom.brokers.sqs.names import Names

[SOURCE] = Names(prefix="", queues=(), fifo=True).sources("billing", ["orders"])
_METADATA = b'postroom\n{"id":"a","type":"t","content_type":"",%s}\nAA=='
_ENVELOPE = b'x\ny\n{"Type":"Notification","MessageId":"1","TopicArn":"a:b","Message":"m",%s}'
SEEDS = [
    _METADATA % b'"encoding":"base64","key":"k","headers":{"a":"b"}',
    _METADATA % (b'"version":%s,"deliver_at":-%s' % (b"9" * 40, b"9" * 400)),
    _METADATA % b'"key":"\\ud83d","encoding":"zlib-base85"',
    _ENVELOPE % b'"MessageAttributes":{"a":{"Type":"Binary","Value":"\xc3\xbc"},"b":{}}',
    _ENVELOPE % b'"MessageAttributes":{"postroom":{"Value":[1e999]}},"Subject":null',
    b'Content-Type\napplication/cloudevents+json\n{"specversion":"1.0","id":"1","source":"/s","type":"t"}',
    b"contentType\napplication/cloudevents+json\n[\xff",
]


def check(data: bytes) -> None:
    name, text, body = [*data.decode(errors="surrogateescape").split("\n", 2), "", ""][:3]
    attributes = {name: {"StringValue": text}} if name.isascii() else {}
    raw = {"MessageId": "1", "Body": body, "MessageAttributes": attributes}
    first, _ = mapping.decode(raw, SOURCE)

    copy = mapping.encode_copy(first, mapping.Rejection("no", 1, 0), compress=False)

    assert mapping.decode({**raw, **copy, "Body": copy["MessageBody"]}, SOURCE)[0] == first
