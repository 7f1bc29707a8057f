"""What the Kafka driver does when its server, or another member of a group, is killed or frozen."""

import asyncio
import signal
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch
from uuid import uuid4

import pytest
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

from postroom.broker import Destination, Source
from postroom.brokers.kafka import KafkaBroker
from postroom.brokers.kafka.poller import Poller
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    InvalidOperation,
    OutcomeUnknown,
    RefusedForNow,
)
from postroom.lab.servers.kafka import KafkaServer, any_server
from postroom.testing.conformance._deadline import answered_within
from tests.brokers.kafka.fixtures import (
    SESSION,
    committed,
    drain,
    ids,
    kinds,
    make_topic,
    message,
    outcome,
    until,
)
from tests.brokers.timing import NEVER, publish_in_time
from tests.support import waiting
from tests.support.kafka import OwnKafka
from tests.support.servers import missing

pytestmark = [
    pytest.mark.soak,
    pytest.mark.xdist_group("own-kafka"),
    pytest.mark.crash,
    pytest.mark.timeout(300),
]

SHORT = timedelta(seconds=2)


@pytest.fixture
def topic(own_kafka: OwnKafka) -> str:
    return make_topic(own_kafka.servers, f"orders-{uuid4().hex[:8]}")


@pytest.fixture
async def broker(own_kafka: OwnKafka) -> AsyncIterator[KafkaBroker]:
    made = KafkaBroker(own_kafka.url, session_timeout=SESSION)
    await made.open()
    yield made
    await made.close()


async def test_nothing_confirmed_is_lost_when_the_server_is_killed(
    own_kafka: OwnKafka, broker: KafkaBroker, topic: str
) -> None:
    """Batches go on all the time while it is killed and comes back; each key keeps its order."""
    confirmed: list[str] = []
    errors: list[BrokerError] = []
    last: list[BrokerError] = []
    done = asyncio.Event()

    async def publish() -> None:
        step = 0
        while not done.is_set() or last:
            batch = [message(f"k{n}-{step:04}", topic=topic, key=f"k{n}") for n in range(20)]
            results = await outcome(broker, *batch, timeout=SHORT)
            last[:] = [one for one in results if one is not None]
            errors.extend(last)
            confirmed.extend(
                one.id for one, result in zip(batch, results, strict=True) if result is None
            )
            if not last:
                step += 1
            await asyncio.sleep(0.01)

    publishing = asyncio.create_task(publish())
    await until(lambda: len(confirmed) > 1000)

    await asyncio.to_thread(own_kafka.server.stop, how=signal.SIGKILL)
    await until(lambda: any(isinstance(one, BrokerUnavailable) for one in errors))
    await asyncio.to_thread(own_kafka.server.start)
    before = len(confirmed)
    await until(lambda: len(confirmed) > before + 200)
    done.set()
    async with asyncio.timeout(30):
        await publishing

    assert errors
    assert {type(one) for one in errors} <= {OutcomeUnknown, BrokerUnavailable}
    there = ids(own_kafka.servers, topic)
    assert set(confirmed) <= set(there)
    for number in range(20):
        firsts = list(dict.fromkeys(one for one in there if one.startswith(f"k{number}-")))
        assert firsts == sorted(firsts)


async def test_a_killed_server_ends_the_subscription_and_nothing_is_lost(
    own_kafka: OwnKafka, broker: KafkaBroker, topic: str
) -> None:
    await outcome(broker, *(message(str(number), topic=topic) for number in range(10)))
    received = []
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        for _ in range(3):
            delivery = await anext(box)
            received.append(delivery.message.id)
            await delivery.ack()
        await until(lambda: committed(own_kafka.servers, "billing", topic) == 3)
        with patch.object(broker, "_timeout", NEVER.total_seconds()):  # no probe times out
            await asyncio.to_thread(own_kafka.server.stop, how=signal.SIGKILL)

            with pytest.raises(BrokerUnavailable):
                await drain(box)

    await asyncio.to_thread(own_kafka.server.start)
    async with broker.subscribe([topic], group="billing", prefetch=10) as box, asyncio.timeout(40):
        while len(set(received)) < 10:
            delivery = await anext(box)
            received.append(delivery.message.id)
            await delivery.ack()


async def test_a_consumer_does_not_wait_for_a_server_that_is_gone(
    own_kafka: OwnKafka, broker: KafkaBroker, topic: str
) -> None:
    """What it has done and could not commit is no reason to stay: it is told, and may come back."""
    await outcome(broker, *(message(str(number), topic=topic) for number in range(2000)))
    async with AsyncExitStack() as stack:
        subscription = broker.subscribe([topic], group="billing", prefetch=10)
        box = await stack.enter_async_context(subscription)
        for _ in range(300):
            await (await anext(box)).ack()
        killing = asyncio.ensure_future(asyncio.to_thread(own_kafka.server.kill))
        try:
            with pytest.raises(BrokerUnavailable):
                await drain(box)
            await answered_within(SHORT, stack.aclose())
        finally:
            await killing
            await asyncio.to_thread(own_kafka.server.start)


@pytest.mark.parametrize("reports_errors", [True, False])
async def test_a_consumer_checks_its_own_connection(
    own_kafka, broker, topic, monkeypatch, reports_errors
):
    """The probe's client may reconnect, while the consumer's has forgotten all brokers."""
    if not reports_errors:
        monkeypatch.setattr(Poller, "_on_error", lambda *_: None)

    async def believe() -> None:
        return

    monkeypatch.setattr(broker, "ping", believe)
    async with broker.subscribe([topic], group="billing", prefetch=10) as box:
        await asyncio.to_thread(own_kafka.server.kill)
        with pytest.raises(BrokerUnavailable, match="could not reconnect"):
            await drain(box)
    await asyncio.to_thread(own_kafka.server.start)


async def test_a_frozen_server_leaves_the_outcome_unknown_in_time(
    own_kafka: OwnKafka, broker: KafkaBroker, topic: str
) -> None:
    assert await outcome(broker, message("a", topic=topic)) == [None]
    own_kafka.server.signal(signal.SIGSTOP)
    try:
        results = await publish_in_time(broker, message("b", topic=topic), timeout=SHORT)
        again = await publish_in_time(broker, message("b", topic=topic), timeout=SHORT)
    finally:
        own_kafka.server.signal(signal.SIGCONT)

    assert isinstance(results[0], OutcomeUnknown)
    assert results[0].timed_out
    assert results[0].error_reply is None
    assert kinds(again) == [BrokerUnavailable]
    # It was frozen for longer than its session: the cluster may take it for dead for a moment.
    async with asyncio.timeout(30):
        while (results := await outcome(broker, message("b", topic=topic))) != [None]:
            assert kinds(results) in ([BrokerUnavailable], [OutcomeUnknown])


@pytest.fixture
def flickering(own_kafka: OwnKafka) -> Iterator[KafkaServer]:
    """A cluster whose one broker is taken for dead most of the time, though it answers."""
    del own_kafka  # where that can be started, this one can
    session = {"broker.session.timeout.ms": "1000", "broker.heartbeat.interval.ms": "4000"}
    server = any_server(settings=session)
    try:
        server.start()
        yield server
    finally:
        server.remove()


async def test_a_cluster_without_a_living_broker_is_found_again(
    flickering: KafkaServer,
) -> None:
    """So it is for a moment after a restart.

    The client library aborts on some questions then, and may forget every address it had.
    """
    program = Path(__file__).with_name("probe_process.py")
    prober = await asyncio.create_subprocess_exec(
        *(sys.executable, str(program), flickering.url),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    assert prober.stdin is not None
    assert prober.stdout is not None
    try:
        async with asyncio.timeout(60):
            told = [await prober.stdout.readline() for _ in range(6)]
            prober.stdin.close()
            code = await prober.wait()
    finally:
        with suppress(ProcessLookupError):
            prober.kill()
        await prober.wait()

    assert told == [b"back\n", b"lost\n"] * 3
    assert code == 0


async def test_a_reset_wire_is_nobodys_fault(own_kafka: OwnKafka, topic: str) -> None:
    """Librdkafka connects anew and sends again, without a second copy."""
    proxy = own_kafka.proxy
    broker = KafkaBroker(own_kafka.proxied)
    await broker.open()
    try:
        # Both producers are connected then: the next that goes over the wire is the batch.
        assert await outcome(broker, message("0", topic=topic)) == [None]
        await until(lambda: len(getattr(broker._publisher, "_idle", ())) == 2)
        warm = [outcome(broker, message("0", topic=topic)) for _ in range(2)]
        assert await asyncio.gather(*warm) == [[None]] * 2
        before = proxy.passed
        proxy.silence(after=1)
        batch = [message(str(number), topic=topic, key="k") for number in range(1, 51)]
        publishing = asyncio.create_task(outcome(broker, *batch))
        await until(lambda: proxy.passed > before)
        proxy.restore()

        assert await publishing == [None] * 50
    finally:
        proxy.restore()
        await broker.close()
    assert ids(own_kafka.servers, topic) == ["0"] * 3 + [str(number) for number in range(1, 51)]


async def test_offset_past_unfinished_work(
    own_kafka: OwnKafka, broker: KafkaBroker, topic: str
) -> None:
    """Of 1 to 10 the third is slow, the others are done; the process is killed."""
    await outcome(broker, *(message(str(n), topic=topic, key=str(n)) for n in range(1, 11)))
    after = make_topic(own_kafka.servers, f"after-{uuid4().hex[:8]}")
    program = Path(__file__).with_name("consumer_process.py")
    member = await asyncio.create_subprocess_exec(
        *(sys.executable, str(program), own_kafka.url, "", "3", topic, after),
        stdout=asyncio.subprocess.PIPE,
    )
    assert member.stdout is not None
    async with asyncio.timeout(30):
        told = [(await member.stdout.readline()).decode().split() for _ in range(10)]
    # It commits for all topics at once: with this one, whatever it thinks that it has done.
    await outcome(broker, message("last", topic=after))
    await until(lambda: committed(own_kafka.servers, "billing", after) == 1)
    member.kill()
    await member.wait()

    assert told == [[str(n), "False"] for n in range(1, 11)]
    async with broker.subscribe([topic], group="billing", prefetch=20) as box, asyncio.timeout(30):
        again = await anext(box)
        assert again.message.id == "3"
        assert again.redelivered
        await again.ack()


async def test_an_unknown_password_is_unavailable_and_is_not_told(own_kafka: OwnKafka) -> None:
    broker = KafkaBroker(
        f"kafka://clerk:s3cr3t@127.0.0.1:{own_kafka.server.sasl_port}", connect_timeout=NEVER
    )
    await broker.open()
    try:
        [result] = await outcome(broker, message("a", topic="t"), timeout=NEVER)
        with pytest.raises(BrokerUnavailable):
            await broker.ping()
    finally:
        await broker.close()

    assert isinstance(result, BrokerUnavailable)
    assert "uthentication" in result.reason
    assert "s3cr3t" not in str(result) + repr(broker)


async def test_without_the_right_to_write_only_that_topic_is_refused(
    own_kafka: OwnKafka, topic: str
) -> None:
    admin = AdminClient({"bootstrap.servers": own_kafka.servers})
    closed = make_topic(own_kafka.servers, f"closed-{uuid4().hex[:8]}")
    deny = AclBinding(
        ResourceType.TOPIC,
        closed,
        ResourcePatternType.LITERAL,
        "User:clerk",
        "*",
        AclOperation.WRITE,
        AclPermissionType.DENY,
    )
    allow = AclBinding(
        ResourceType.TOPIC,
        closed,
        ResourcePatternType.LITERAL,
        "User:clerk",
        "*",
        AclOperation.READ,
        AclPermissionType.ALLOW,
    )
    for future in admin.create_acls([deny, allow]).values():
        future.result(20)
    broker = KafkaBroker(f"kafka://clerk:clerk-secret@127.0.0.1:{own_kafka.server.sasl_port}")
    await broker.open()
    try:
        results = await outcome(broker, message("a", topic=closed), message("b", topic=topic))
        async with broker.subscribe([closed], group="clerk", prefetch=1):
            pass
    finally:
        await broker.close()

    assert kinds(results) == [RefusedForNow, None]
    assert "no permission to write" in str(results[0])
    assert ids(own_kafka.servers, closed) == []


@pytest.mark.parametrize(
    ("kind", "suffix", "fix"),
    [
        (ResourceType.GROUP, "", "grant Delete on that group"),
        (ResourceType.TOPIC, ".dead", "grant Read and Delete on that topic"),
    ],
)
async def test_dropping_a_group_names_the_missing_permission(own_kafka, kind, suffix, fix):
    admin, group = AdminClient({"bootstrap.servers": own_kafka.servers}), uuid4().hex
    make_topic(own_kafka.servers, f"{group}.dead")
    operation = AclOperation.DESCRIBE if suffix else AclOperation.READ
    resource = (kind, group + suffix, ResourcePatternType.LITERAL)
    grant = (*resource, "User:clerk", "*", operation, AclPermissionType.ALLOW)
    for future in admin.create_acls([AclBinding(*grant)]).values():
        future.result(20)
    await until(lambda: admin.describe_acls(AclBindingFilter(*grant)).result(20))
    broker = KafkaBroker(f"kafka://clerk:clerk-secret@127.0.0.1:{own_kafka.server.sasl_port}")

    await broker.open()
    try:
        with pytest.raises(InvalidOperation) as raised:
            await broker.drop_group(group)
    finally:
        await broker.close()

    assert raised.value.fix == fix


async def test_a_user_who_may_only_write_publishes_without_a_comparison(
    own_kafka: OwnKafka, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "postroom.kafka")
    admin = AdminClient({"bootstrap.servers": own_kafka.servers})
    topic = make_topic(own_kafka.servers, f"theirs-{uuid4().hex[:8]}", partitions=2)
    grant = ("User:clerk", "*", AclOperation.WRITE, AclPermissionType.ALLOW)
    binding = AclBinding(ResourceType.TOPIC, topic, ResourcePatternType.LITERAL, *grant)
    admin.create_acls([binding])[binding].result(20)
    broker = KafkaBroker(f"kafka://clerk:clerk-secret@127.0.0.1:{own_kafka.server.sasl_port}")

    async def is_reported() -> bool:
        [part] = await broker.inspect_route(Destination(), {"placed": topic})
        return "not compared, because there is no permission to read" in part.warning

    await broker.open()
    try:
        await waiting.until(is_reported)
        assert await outcome(broker, message("a", topic=topic, key="k")) == [None]
        await waiting.until(lambda: "no permission to read" in caplog.text)
    finally:
        await broker.close()


async def test_a_dead_letter_waits_for_the_permission_to_create_its_topic(
    own_kafka: OwnKafka, topic: str
) -> None:
    admin = AdminClient({"bootstrap.servers": own_kafka.servers})
    group = f"billing-{uuid4().hex[:8]}"

    def grant(kind: ResourceType, name: str, operation: AclOperation) -> None:
        rule = ("User:clerk", "*", operation, AclPermissionType.ALLOW)
        binding = AclBinding(kind, name, ResourcePatternType.LITERAL, *rule)
        admin.create_acls([binding])[binding].result(20)

    async def is_rejected() -> bool:
        with suppress(BrokerUnavailable):
            await delivery.reject("poison")
            return True
        return False

    # A resource without any rule is open to everyone.
    grant(ResourceType.BROKER, "kafka-cluster", AclOperation.DESCRIBE)
    grant(ResourceType.TOPIC, f"{group}.dead", AclOperation.WRITE)
    broker = KafkaBroker(f"kafka://clerk:clerk-secret@127.0.0.1:{own_kafka.server.sasl_port}")
    broker.set_source(group, Source(), broker_retries=True)
    await broker.open()
    try:
        await outcome(broker, message("a", topic=topic))
        async with broker.subscribe([topic], group=group, prefetch=1) as deliveries:
            delivery = await anext(deliveries)
            with pytest.raises(BrokerUnavailable, match=r"\.dead was not created.*administrator"):
                await delivery.reject("poison")
            assert committed(own_kafka.servers, group, topic) in {None, 0}

            grant(ResourceType.TOPIC, f"{group}.dead", AclOperation.CREATE)
            await waiting.until(is_rejected)
    finally:
        await broker.close()

    assert ids(own_kafka.servers, f"{group}.dead") == ["a"]


async def test_tls_is_used_and_a_stranger_is_not_believed(own_kafka: OwnKafka, topic: str) -> None:
    if own_kafka.certificates is None:
        missing("openssl")
    url = f"kafka://127.0.0.1:{own_kafka.server.tls_port}"
    friend = KafkaBroker(url, tls=True, cacertfile=str(own_kafka.certificates / "ca.pem"))
    stranger = KafkaBroker(url, tls=True)
    credulous = KafkaBroker(url, tls=True, verify=False)

    results = []
    for broker in (friend, stranger, credulous):
        await broker.open()
        results += await outcome(broker, message("a", topic=topic))
        await broker.close()

    assert kinds(results) == [None, BrokerUnavailable, None]
    assert "certificate" in str(results[1])


async def test_a_scan_needs_the_right_to_read_the_topic_but_no_group(
    own_kafka: OwnKafka, topic: str
) -> None:
    admin = AdminClient({"bootstrap.servers": own_kafka.servers})
    closed = make_topic(own_kafka.servers, f"closed-{uuid4().hex[:8]}")
    denial = ("User:clerk", "*", AclOperation.ALL, AclPermissionType.DENY)
    resources = {ResourceType.TOPIC: closed, ResourceType.GROUP: "postroom-verify"}
    bindings = [
        AclBinding(kind, name, ResourcePatternType.LITERAL, *denial)
        for kind, name in resources.items()
    ]
    for future in admin.create_acls(bindings).values():
        future.result(20)
    broker = KafkaBroker(f"kafka://clerk:clerk-secret@127.0.0.1:{own_kafka.server.sasl_port}")
    since = datetime.now(UTC) - timedelta(minutes=1)
    await broker.open()
    try:
        await outcome(broker, message("a", topic=topic).with_headers({"postroom-seq": "7"}))
        seqs = [record.seq async for batch in broker.scan(topic, since=since) for record in batch]
        with pytest.raises(RefusedForNow, match="no permission"):
            await anext(broker.scan(closed, since=since))
        assert "DescribeConfigs" in str(await broker.cause_of_deletion(closed, written_at=since))
    finally:
        await broker.close()

    assert seqs == [7]
