"""The steps of the table of gaps, on each broker; workers and `status` have the manual's rights."""

import asyncio
import json
import re
from contextlib import AsyncExitStack, asynccontextmanager, closing
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import redis
from confluent_kafka import Consumer as KafkaConsumer
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

from postroom import Consumer, Message, Postroom, Source, events, ids
from postroom.brokers.kafka import KafkaBroker
from postroom.brokers.nats import NatsBroker
from postroom.brokers.redis import RedisBroker
from postroom.cli.topology_checks import adopt_group
from postroom.consumer.derived import introduce_consumer
from postroom.observe import metrics
from postroom.operations import Operations
from postroom.operations.status.gauges import gauges_of
from postroom.policies.retry import Backoff
from postroom.settings import HealthOptions, Settings
from postroom.stores.memory import MemoryStore
from tests.brokers.kafka.fixtures import SESSION, committed, make_topic, set_topic
from tests.brokers.redis.fixtures import rights
from tests.support.nats import Sandbox
from tests.support.waiting import until

PAGES = Path(__file__).parents[2] / "docs/drivers"
SOON = Backoff(initial=timedelta(milliseconds=20), maximum=timedelta(milliseconds=50))
LOST, POSSIBLE, NOT_CHECKED = "messages_lost", "possible_gap", "gaps_not_checked"
BROKER_DOWN = "broker_down"
PREFETCH = 64


def permissions(page, role):
    """Return the cell of the manual that lists what this role needs."""
    text = (PAGES / f"{page}.md").read_text()
    (cell,) = re.findall(rf"^\| {re.escape(role)} \| (.+) \|$", text, flags=re.MULTILINE)
    return cell


class Site:
    """The consumer `billing` of one topic. Each worker and each `status` has its own client."""

    def __init__(self, server, topic):
        self.server, self.topic = server, topic
        self.store = MemoryStore()
        self.settings = Settings(store="memory:")
        self.source = Source()
        self.mode = "direct"
        self.options = {}
        """Those of the broker's client."""
        self.is_named = True
        """Whether `status` has the consumer."""
        self.handled = []
        self.may_handle = asyncio.Event()
        self.may_handle.set()
        self.worker = AsyncExitStack()

    async def follow(self, steps):
        for step in steps.split(", "):
            name, *arguments = step.split()
            await getattr(self, name)(*(int(one) if one.isdigit() else one for one in arguments))

    def consumer(self):
        async def handle(message, _context):
            await self.may_handle.wait()
            self.handled.append(message.id)

        options = {"source": self.source, "mode": self.mode, "probe": SOON, "prefetch": PREFETCH}
        if self.source != Source():
            options["ids"] = ids.position
        consumer = Consumer("billing", begin=self.store.begin, store=self.store, **options)
        consumer.on(self.topic)(handle)
        return consumer

    @asynccontextmanager
    async def app(self, role, **arguments):
        broker = self.client(role)
        try:
            async with Postroom(self.settings, store=self.store, broker=broker, **arguments) as app:
                yield app
        finally:
            await broker.close()

    async def report(self):
        """Return what `status` says of gaps, after comparing that with its health and gauges."""
        async with self.app("status") as app:
            status = await Operations(app).status(*([self.consumer()] if self.is_named else []))
        if status.brokers[0].error:
            return {BROKER_DOWN: True}
        report = {}
        for gap in (gap for gap in status.gaps if gap.group == "billing"):
            code = LOST if gap.is_certain else POSSIBLE
            report[code] = report.get(code, 0) + gap.count
        problems = gauges_of(status, routes=[], consumers=[])[metrics.PROBLEMS] if report else {}
        assert {labels[0] for labels in problems} & {LOST, POSSIBLE} == report.keys()
        assert (LOST in {finding.code for finding in status.findings}) == (LOST in report)
        notes = [notice.message for notice in status.warnings if notice.code == NOT_CHECKED]
        if any(note.startswith("group billing: ") for note in notes):
            report[NOT_CHECKED] = True
        return report

    async def recorded(self):
        return [record for record in await self.store.audit(limit=9) if record.action == "gap"]

    # Steps

    async def create(self):
        async with self.app("admin") as app:
            introduce_consumer(self.consumer(), app.broker)
            await app.broker.apply_topology({"billing": self.consumer().topics})

    async def accept(self, pattern=None):
        health = HealthOptions(accept_losses=(pattern or self.topic,))
        self.settings = Settings(store="memory:", health=health)

    async def unnamed(self):
        self.is_named = False

    async def in_mode(self, mode):
        self.mode = mode

    async def partitions(self, count):
        self.options["partitions"] = count

    async def send(self, count):
        topic = self.topic
        messages = [
            Message(id=uuid4().hex, type=topic, topic=topic, payload=b"{}") for _ in range(count)
        ]
        async with self.app("admin") as app:
            assert not any(await app.broker.publish(messages, timeout=timedelta(seconds=20)))

    async def start(self):
        seen, stop = [], asyncio.Event()
        app = await self.worker.enter_async_context(self.app("worker", observers=[seen.append]))
        task = asyncio.create_task(app.run_consumer(self.consumer(), stop))
        self.worker.push_async_callback(asyncio.wait_for, task, None)
        self.worker.callback(stop.set)
        await until(lambda: any(isinstance(event, events.Subscribed) for event in seen))

    async def stop(self):
        self.may_handle.set()
        await self.worker.aclose()

    async def handle(self, count):
        """Start a worker, let it handle so many new messages, and stop it."""
        await self.start()
        await self.pass_new(count)
        await self.stop()

    async def pass_new(self, count):
        expected = len(self.handled) + count
        await self.send(count)
        await until(lambda: len(self.handled) >= expected)

    async def hang(self):
        self.may_handle.clear()

    async def restart(self):
        """Restart the server."""
        await asyncio.to_thread(self.server.stop)
        await asyncio.to_thread(self.server.start)


class Kafka(Site):
    """Without a server of its own, it has no rights to set and cannot restart."""

    def __init__(self, server, url):
        self.url, self.servers = url, url.partition("://")[2]
        self.prefix = f"t-{uuid4().hex[:10]}-"
        self.group = f"{self.prefix}billing"
        super().__init__(server, make_topic(self.servers, f"{self.prefix}orders"))

    def client(self, role):
        url = self.url
        if self.server and role != "admin":
            url = f"kafka://clerk:clerk-secret@127.0.0.1:{self.server.sasl_port}"
        return KafkaBroker(url, group_prefix=self.prefix, session_timeout=SESSION)

    def admin(self):
        return AdminClient({"bootstrap.servers": self.servers})

    def observer(self):
        return closing(KafkaConsumer({"bootstrap.servers": self.servers, "group.id": self.group}))

    def rule(self, kind, resource):
        name = {"group": self.group, "topic": self.topic}[resource]
        grant = "User:clerk", "*", AclOperation.READ, AclPermissionType.ALLOW
        return kind(ResourceType[resource.upper()], name, ResourcePatternType.LITERAL, *grant)

    async def offsets(self):
        with self.observer() as client:
            partition = TopicPartition(self.topic, 0)
            return range(*await asyncio.to_thread(client.get_watermark_offsets, partition, 20))

    async def create(self):
        for role in ("consumer, `doctor`", "`status`"):
            assert permissions("kafka", role).startswith("Read on the topics and the group")
        if self.server:
            admin = self.admin()
            rules = [self.rule(AclBinding, resource) for resource in ("group", "topic")]
            for future in admin.create_acls(rules).values():
                future.result(20)

    async def revoke(self, resource):
        admin = self.admin()
        for future in admin.delete_acls([self.rule(AclBindingFilter, resource)]).values():
            future.result(20)
        await asyncio.sleep(1)  # the broker applies it after the controller has answered

    async def theirs(self):
        """Read the topic as another team's."""
        self.source = Source(topics=[self.topic])

    async def transaction(self, end, count):
        expected = (await self.offsets()).stop + count + 1
        producer = Producer({"bootstrap.servers": self.servers, "transactional.id": self.topic})
        await asyncio.to_thread(producer.init_transactions, 30)
        producer.begin_transaction()
        for _ in range(count):
            producer.produce(self.topic, b"{}")
        await asyncio.to_thread(producer.flush, 30)
        await asyncio.to_thread(getattr(producer, f"{end}_transaction"), 30)

        async def has_marker():  # Kafka writes it after the call has returned
            return (await self.offsets()).stop == expected

        await until(has_marker)

    async def commit(self, offset, program):
        """Commit as another program does, or as a release that noted no markers."""
        metadata = {"theirs": "", "released": f"postroom:2::{offset}"}[program]
        with self.observer() as client:
            offsets = [TopicPartition(self.topic, 0, offset, metadata)]
            await asyncio.to_thread(client.commit, offsets=offsets, asynchronous=False)
        await adopt_group(self.store, "billing")  # or the worker would refuse a group in use

    async def passed(self):
        """Wait until the group's offset is at the end."""
        end = (await self.offsets()).stop

        def is_at_end():
            return committed(self.servers, self.group, self.topic) == end

        await until(lambda: asyncio.to_thread(is_at_end), within=20)

    async def fetched(self):
        """Wait until a worker has begun a message."""
        async with self.app("status") as app:

            async def has_attempt():
                return (await Operations(app).status()).attempts

            await until(has_attempt)

    async def purge(self):
        admin = self.admin()
        for future in admin.delete_records([TopicPartition(self.topic, 0, -1)]).values():
            await asyncio.to_thread(future.result, 20)

    async def expire(self, setting):
        async def is_empty():
            return not await self.offsets()

        set_topic(self.servers, self.topic, **{setting: "0"})
        await until(is_empty)
        set_topic(self.servers, self.topic, **{setting: "-1"})


class Nats(Site):
    """The group `mail` has the other subject of a shared stream."""

    def __init__(self, server):
        super().__init__(server, "orders")
        self.streams = Sandbox(server.url, "postroom", self.topic)
        self.config = {"subjects": [self.topic]}
        self.revoked = set()

    def client(self, role):
        return NatsBroker(f"nats://{role}:pw@127.0.0.1:{self.server.port}", **self.options)

    async def grant(self):
        roles = {"worker": ["consumer"], "status": ["`status`, `dead list`"]}
        if self.options.get("partitions"):
            roles["worker"].append("consumer, with partitions")
        if self.source.stream:
            lease = "the reader's lease and checkpoint (optional; grant all three or none)"
            roles = {
                "worker": ["consuming", lease, "gaps, warnings and `rehearse`"],
                "status": ["`status`"],
            }
        users = [{"user": "admin", "password": "pw"}]
        for user, rows in roles.items():
            cells = " ".join(permissions("nats", row) for row in rows)
            subjects = [
                subject.replace("billing-service", "billing")
                for subject in re.findall(r"`(.+?)`", cells)
                if not any(role == user and word in subject for role, word in self.revoked)
            ]
            allowed = {"publish": subjects, "subscribe": "_INBOX.>"}
            users.append({"user": user, "password": "pw", "permissions": allowed})
        config = f"authorization {json.dumps({'users': users})}"
        await asyncio.to_thread(self.server.reload, config)
        await self.restart()  # a reload has no reply to wait for

    async def revoke(self, role, word):
        self.revoked.add((role, word))
        await self.grant()

    async def retention(self, name):
        self.config["retention"] = name

    async def shared(self):
        self.config["subjects"].append("mail")

    async def theirs(self):
        self.streams = Sandbox(self.server.url, "ORDERS", self.topic)
        self.source = Source(stream="ORDERS", topics=[self.topic])

    async def create(self):
        await self.grant()
        if self.source.stream or "retention" in self.config:
            subjects = self.config.pop("subjects")
            await self.streams.make(*subjects, **self.config)
            self.config["subjects"] = subjects
        await super().create()
        if "mail" in self.config["subjects"]:
            async with self.streams.jetstream() as context:
                if not self.source.stream and "retention" not in self.config:
                    await self.limit("subjects", self.config["subjects"])
                await context.pull_subscribe("mail", "mail", stream=self.streams.stream)

    async def send(self, count):
        if not self.source.stream:
            await super().send(count)
            return
        async with self.streams.jetstream() as context:
            for _ in range(count):
                await context.publish(self.topic, b"{}")

    async def mail(self, count):
        """Let the other group receive and acknowledge so many new messages."""
        async with self.streams.jetstream() as context:
            subscription = await context.pull_subscribe_bind("mail", self.streams.stream)
            for _ in range(count):
                await context.publish("mail", b"{}")
                (message,) = await subscription.fetch(1, 20)
                await message.ack_sync(20)

    async def full(self):
        """Wait until the worker holds all the messages that it may."""
        async with self.streams.jetstream() as context:

            async def is_full():
                info = await context.consumer_info(self.streams.stream, "billing")
                return info.num_ack_pending == PREFETCH

            await until(is_full)

    async def checked(self):
        """Wait until the worker has stored its next checkpoint."""
        async with self.streams.jetstream() as context:

            async def last_sequence():
                return (await context.stream_info("postroom-tries")).state.last_seq

            earlier = await last_sequence()

            async def has_moved():
                return await last_sequence() > earlier

            await until(has_moved)

    async def leave(self, count):
        """Receive so many messages, and return them as a worker does that stops."""
        async with self.app("worker") as app:
            introduce_consumer(self.consumer(), app.broker)
            app.broker.report_gaps("billing", asyncio.Queue().put)
            async with app.broker.subscribe([self.topic], group="billing", prefetch=count) as box:
                for _ in range(count):
                    await anext(box)

    async def limit(self, setting, value):
        async with self.streams.jetstream() as context:
            config = (await context.stream_info(self.streams.stream)).config
            window = {"duplicate_window": value} if setting == "max_age" else {}
            await context.update_stream(config, discard="old", **{setting: value}, **window)

    async def expire(self):
        async def is_empty():
            return not await self.streams.count()

        await self.limit("max_age", 0.2)
        await until(is_empty)

    async def purge(self):
        async with self.streams.jetstream() as context:
            await context.purge_stream(self.streams.stream)


class Redis(Site):
    def __init__(self, server):
        super().__init__(server, "orders")

    def client(self, role):
        login = "" if role == "admin" else f"{role}:pw@"
        return RedisBroker(self.server.url.replace("://", f"://{login}"), **self.options)

    def do(self, *command):
        with redis.Redis.from_url(self.server.url) as client:
            return client.execute_command(*command)

    @property
    def stream(self):
        return self.source.stream or f"postroom:{self.topic}"

    def grant(self):
        worker = rights("consumer")
        if self.options.get("partitions") or self.source.stream:
            worker += rights("consumer, with partitions")
        status = worker + rights("`topology --apply`, `status`, `dead`")
        for user, commands in (("worker", worker), ("status", status)):
            self.do("ACL", "SETUSER", user, "on", ">pw", "~postroom*", f"~{self.stream}", *commands)

    async def revoke(self, role, command):
        self.do("ACL", "SETUSER", role, f"-{command}")

    async def restart(self):
        await super().restart()
        self.grant()

    async def theirs(self):
        self.source = Source(stream=self.topic, start="latest")
        await self.send(4)

    async def delete_acked(self):
        self.options["delete_acked"] = True

    async def create(self):
        self.grant()
        await super().create()

    async def send(self, count):
        if not self.source.stream:
            await super().send(count)
            return
        for _ in range(count):
            self.do("XADD", self.stream, "*", "payload", "{}")

    async def maxlen(self, length, count):
        """Add so many entries in one step, as a producer does that trims."""
        with redis.Redis.from_url(self.server.url) as client, client.pipeline() as transaction:
            for _ in range(count):
                fields = {"id": uuid4().hex, "type": self.topic, "payload": "{}"}
                transaction.xadd(self.stream, fields, maxlen=length, approximate=False)
            transaction.execute()

    async def minid(self, kept):
        """Trim by id, and keep so many entries."""
        entries = self.do("XREVRANGE", self.stream, "+", "-", "COUNT", kept)
        self.do("XTRIM", self.stream, "MINID", entries[-1][0])

    async def setid(self, entry_id):
        self.do("XGROUP", "SETID", self.stream, "billing", entry_id)

    async def purge(self):
        with redis.Redis.from_url(self.server.url) as client:
            for key in client.scan_iter(_type="stream"):
                client.xtrim(key, 0, approximate=False)
