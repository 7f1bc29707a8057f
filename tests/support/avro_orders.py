"""An event in Avro, with an Avro key, through confluent-kafka's serializers."""

import json
from dataclasses import asdict, dataclass

from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer

from postroom import Codec, message

ORDER = json.dumps(
    {
        "type": "record",
        "name": "Order",
        "fields": [{"name": "order_id", "type": "string"}, {"name": "step", "type": "long"}],
    }
)


def order_class(registry, *, avro_key=True, **declared):
    """Return a class whose serializers have not asked the registry yet, as in a new process."""
    client = registry.client()
    codec = Codec.from_serializers(
        AvroSerializer(client, ORDER, lambda order, _: asdict(order)),
        AvroDeserializer(client),
        key_serializer=AvroSerializer(client, '"string"') if avro_key else None,
        key_deserializer=AvroDeserializer(client) if avro_key else None,
    )

    @message("avro-orders", codec=codec, **{"key": "order_id", **declared})
    @dataclass
    class Order:
        order_id: str
        step: int

    return Order
