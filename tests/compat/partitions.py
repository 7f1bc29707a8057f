"""Read and restore a partitioned group with clients that know nothing of Postroom.

A layout is everything that the broker stores for the group, except its messages.
"""

import json
from datetime import timedelta

from postroom.store.lane import lane_of
from tests.compat import data, wire
from tests.compat.wire import GROUP
from tests.support import rabbitmq

PARTITIONS = 4
KEYS = ["Köln", "注文-📦", "it's", "ключ", "a", "b", "c", "d"]
_OPTIONS = {"partitions": PARTITIONS}
_DECLARING = f"partitions={PARTITIONS}&declare=true"


class _Rabbitmq(wire.Rabbitmq):
    options = _OPTIONS

    def __init__(self, url, stack):
        super().__init__(url, stack)
        self.topic = data.TOPIC  # the name of one exchange has a hash of it

    def declaring_url(self):
        url = self.stack.enter_context(rabbitmq.sandbox(self.url)).url
        return f"{url}?queue_type=classic&{_DECLARING}"

    async def layout(self):
        definitions = self.vhost.api("GET", "/definitions/{vhost}")
        return {
            "exchanges": {exchange["name"]: exchange for exchange in definitions["exchanges"]},
            "queues": {queue["name"]: queue for queue in definitions["queues"]},
            "bindings": {
                json.dumps(binding, sort_keys=True): None for binding in definitions["bindings"]
            },
        }

    async def restore(self, layout):
        definitions = {kind: list(layout[kind].values()) for kind in ("exchanges", "queues")}
        definitions["bindings"] = [json.loads(binding) for binding in layout["bindings"]]
        self.vhost.api("POST", "/definitions/{vhost}", definitions)

    async def read_partitions(self, count):
        queues = [f"postroom.{GROUP}.p{PARTITIONS}.{number}" for number in range(PARTITIONS)]
        return [raw | {"queue": queue} for queue in queues for raw in self.get(queue, count)]


class _Nats(wire.Nats):
    options = _OPTIONS

    def declaring_url(self):
        self.broker()
        return f"{self.url}?stream={self.name}&{_DECLARING}"

    async def request(self, subject, body=None):
        async with self.streams.client() as client:
            payload = b"" if body is None else json.dumps(body).encode()
            reply = json.loads((await client.request(f"$JS.API.{subject}", payload, 60)).data)
        assert "error" not in reply, reply
        return reply

    async def layout(self):
        def own(config):
            metadata = config.get("metadata", {})  # the server adds its version
            return config | {"metadata": {k: v for k, v in metadata.items() if k[0] != "_"}}

        names = [self.name + suffix for suffix in ("", "-dead", "-tries")]
        consumers = (await self.request(f"CONSUMER.LIST.{self.name}"))["consumers"]
        return {
            "streams": {n: own((await self.request(f"STREAM.INFO.{n}"))["config"]) for n in names},
            "consumers": {consumer["name"]: own(consumer["config"]) for consumer in consumers},
        }

    async def restore(self, layout):
        for name, config in layout["streams"].items():
            await self.request(f"STREAM.CREATE.{name}", config)
        for name, config in layout["consumers"].items():
            body = {"stream_name": self.name, "config": config}
            await self.request(f"CONSUMER.CREATE.{self.name}.{name}", body)

    async def read_partitions(self, count):
        return await self.read(count, dead=False)


class _Redis(wire.Redis):
    options = _OPTIONS

    def declaring_url(self):
        self.broker()
        return f"{self.url}?prefix={self.name}&{_DECLARING}"

    async def layout(self):
        layout = {"stream": {}, "string": {}, "set": {}}
        for key in sorted(key.decode() for key in self.client.scan_iter(f"{self.name}*")):
            match kind := self.client.type(key).decode():
                case "stream":
                    value = [group["name"].decode() for group in self.client.xinfo_groups(key)]
                case "string":
                    value = self.client.get(key).decode()
                case _:
                    value = sorted(member.decode() for member in self.client.smembers(key))
            layout[kind][key] = value
        return layout

    async def restore(self, layout):
        for stream, groups in layout["stream"].items():
            for group in groups:
                self.client.xgroup_create(stream, group, "0", mkstream=True)
        for key, value in layout["string"].items():
            self.client.set(key, value)
        for key, members in layout["set"].items():
            self.client.sadd(key, *members)

    async def read_partitions(self, count):
        streams = (await self.layout())["stream"]
        return [raw for stream in streams for raw in self.entries(stream, count)]


SITES = {"rabbitmq": _Rabbitmq, "nats": _Nats, "redis": _Redis}


def messages(topic):
    assert len({lane_of(key, "") % PARTITIONS for key in KEYS}) == PARTITIONS
    named = [(f"{key}/{number}", key) for number in range(2) for key in KEYS]
    return [data.message(name, key=key, topic=topic) for name, key in [*named, ("keyless", None)]]


async def record(kind, url):
    """Create the group and publish to every partition; return the layout and the raw messages."""
    async with wire.connected(SITES[kind], url) as (site, broker):
        layout, sent = await site.layout(), messages(site.topic)
        for message in sent:
            assert not any(await broker.publish([message], timeout=timedelta(seconds=wire.HANG)))
        raw = await site.read_partitions(len(sent))
        assert len(raw) == len(sent)
        return site.portable({"layout": layout, "raw": raw})
