"""Check and join a stream that others own; consuming adds and deletes no entry."""

from dataclasses import replace

from redis.exceptions import NoPermissionError

from postroom.broker import TopologyPart
from postroom.brokers.destinations import destination_part
from postroom.brokers.mapping import decode_text
from postroom.brokers.redis import mapping
from postroom.brokers.redis.client import Client
from postroom.brokers.redis.consumer import Consumer
from postroom.brokers.redis.protocol import command
from postroom.brokers.redis.topology import OWN_CONSUMERS, start_id
from postroom.brokers.sources import group_must_exist, missing_group, missing_stream
from postroom.diagnostics import Problem


async def require_group(consumer: Consumer, *, create: bool) -> None:
    """Raise TopologyMissing unless the group exists, or can be created if `create` is set."""
    source = consumer.source
    stream = source.stream or ""
    if await consumer.group_exists(stream):
        return
    if not await consumer.stream_exists(stream):
        raise missing_stream(source)
    if group_must_exist(source):
        raise missing_group(source, "group")
    if not create:
        raise consumer.missing_error(stream)
    await consumer.create(stream, stream=False, after=start_id(source))


async def check_readers(client: Client, consumer: Consumer, lease: float) -> list[Problem]:
    """Report consumers of other programs that were active in the group within `lease` seconds."""
    stream = consumer.source.stream or ""
    if not await consumer.group_exists(stream):
        return []
    rows = map(mapping.named, await client.call("XINFO", "CONSUMERS", stream, consumer.group))
    active = [decode_text(row[b"name"]) for row in rows if int(row[b"idle"]) < lease * 1000]
    others = [name for name in active if not name.startswith(OWN_CONSUMERS)]
    if not others:
        return []
    problem = (
        f"another program ({others[0]}) has just used the group {consumer.group!r} of the stream "
        f"{stream!r}; while it runs, keys are not in order, and both may handle an entry"
    )
    return [Problem(problem=problem, fix="stop the old consumer", advisory=True)]


async def inspect_stream(client: Client, name: str, *, may_create: bool) -> TopologyPart:
    """Describe a stream that a route publishes to."""
    part = destination_part("stream", name)
    [reply] = await client.run(command("TYPE", name))
    if isinstance(reply, NoPermissionError):
        return part
    kind = decode_text(client.checked(reply))
    if kind == "stream":
        return replace(part, state="found")
    if kind != "none":
        warning = f"the key {name!r} holds a {kind}, not a stream; correct the route"
        return replace(part, state="missing", warning=warning)
    if may_create:
        return replace(part, detail="created by its first message")
    return replace(part, state="missing")
