"""Which `ids` rules `rehearse` takes for misspelled."""

import pytest
from google.protobuf.timestamp_pb2 import Timestamp

from postroom import Message, Postroom, ids
from postroom.operations.misspellings import similar_id_field

JSON = b'{"data": {"eventId": "1", "eventType": "paid"}, "orderId": null, "orderIds": []}'


@pytest.mark.parametrize(
    ("rule", "payload", "field"),
    [
        (ids.body("data.eventID"), JSON, "eventId"),
        (ids.body("data.event_id"), JSON, "eventId"),
        (ids.body("Data.eventId"), JSON, "data"),
        (ids.header("request_id"), JSON, "request-id"),
        (ids.joined(ids.topic(), ids.body("data.evntId")), JSON, "eventId"),
        (ids.body("second"), b"\x08\x01", "seconds"),
        (ids.body("orderId"), JSON, None),
        (ids.body("messageId"), JSON, None),
        (ids.header("event-id"), JSON, None),
        (ids.header("x-request-id"), JSON, None),
        (ids.native, JSON, None),
    ],
)
def test_a_rule_is_misspelled_if_the_message_has_nearly_its_field(rule, payload, field, tmp_path):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker="memory:")
    consumer = app.consumer("billing", ids=rule)
    consumer.on("tick", into=Timestamp)(lambda _: None)
    message = Message(type="tick", payload=payload, headers={"Request-Id": "1"})

    assert similar_id_field(consumer, message) == field
