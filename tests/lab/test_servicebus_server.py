"""The Service Bus stand-in, as the bare Azure SDK sees it."""

import asyncio
import socket
import time
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime, timedelta
from urllib.parse import unquote, urlsplit
from uuid import uuid4

import pytest
from azure import servicebus
from azure.core.credentials import AccessToken
from azure.core.exceptions import (
    ClientAuthenticationError,
    HttpResponseError,
    ResourceExistsError,
    ResourceNotFoundError,
)
from azure.servicebus import NEXT_AVAILABLE_SESSION, ServiceBusMessage, exceptions
from azure.servicebus._pyamqp.utils import generate_sas_token
from azure.servicebus.aio import ServiceBusClient
from azure.servicebus.amqp import AmqpAnnotatedMessage
from azure.servicebus.management import (
    CorrelationRuleFilter,
    FalseRuleFilter,
    SqlRuleFilter,
)

from postroom.lab.servers.servicebus import BEARER_TOKEN, ServiceBusServer, installed
from postroom.lab.servers.servicebus.access import POLICIES
from postroom.lab.servers.servicebus.administration import administration
from tests.support.servers import missing
from tests.support.waiting import until

pytestmark = pytest.mark.server
soak = pytest.mark.soak
SECOND = timedelta(seconds=1)


def started(tier="Standard"):
    if not installed():
        missing("python-qpid-proton")
    server = ServiceBusServer(tier)
    try:
        server.start()
        yield server
    finally:
        server.remove()


@pytest.fixture(scope="module")
def server():
    for one in started():
        yield one
        assert one.log() == ""


@pytest.fixture
def own_server(request):
    yield from started(getattr(request, "param", "Standard"))


@pytest.fixture
def admin(server):
    with administration(server.management_port) as client:
        yield client


def connect(connection_string):
    return ServiceBusClient.from_connection_string(connection_string, retry_total=0)


@pytest.fixture
async def client(server):
    async with connect(server.connection_string()) as opened:
        yield opened


@pytest.fixture
def name():
    return f"e{uuid4().hex}"


def message(message_id, session_id=None, **options):
    return ServiceBusMessage("body", message_id=message_id, session_id=session_id, **options)


def ids(messages):
    return [one.message_id for one in messages]


def counts(messages):
    return [(one.message_id, one.delivery_count) for one in messages]


async def send(client, entity, messages):
    async with client.get_queue_sender(entity) as sender:
        await sender.send_messages(messages)


async def attach(client, entity, **options):
    async with client.get_queue_receiver(entity, **options):
        pass


async def take(receiver, count):
    found = []
    async with asyncio.timeout(60):
        while len(found) < count:
            found += await receiver.receive_messages(count - len(found), max_wait_time=5)
    return found


async def refused(call, kind, text):
    with pytest.raises(kind, match=text) as caught:
        await call
    assert caught.type is kind


@asynccontextmanager
async def next_session(client, entity):
    async with client.get_queue_receiver(entity, session_id=NEXT_AVAILABLE_SESSION) as receiver:
        yield receiver


def test_messages_are_locked_and_settled(server, admin, name):
    admin.create_queue(name.upper())
    properties = {"count": 3, "ratio": 0.5, "flag": True, "id": uuid4()}
    client = servicebus.ServiceBusClient.from_connection_string(server.connection_string())

    with client, client.get_queue_sender(name) as sender, client.get_queue_receiver(name) as reader:
        sender.send_messages([message(one, application_properties=properties) for one in "abcd"])
        first, second, third, _ = reader.receive_messages(4, max_wait_time=60)
        reader.renew_message_lock(first)
        reader.complete_message(first)
        reader.abandon_message(second)
        reader.dead_letter_message(third, "why", "details")
        peeked = reader.peek_messages(10, sequence_number=1)

    assert first.application_properties == {key.encode(): v for key, v in properties.items()}
    assert counts(peeked) == [("b", 1), ("d", 0)]
    assert [one.locked for one in server.control.messages(name)] == [False, True]
    (dead,) = server.control.messages(f"{name}/$DeadLetterQueue")
    assert (dead.sequence_number, dead.dead_letter_reason) == (3, "why")
    assert dead.dead_letter_description == "details"
    runtime = admin.get_queue_runtime_properties(name)
    assert (runtime.active_message_count, runtime.dead_letter_message_count) == (2, 1)


async def test_refusals_raise_the_errors_of_the_service(server, admin, client, name):
    admin.create_queue(name)
    admin.create_queue(f"{name}-sessions", requires_session=True)
    admin.create_queue(f"{name}-partitioned", enable_partitioning=True)
    admin.create_queue(f"{name}-disabled", status="Disabled")
    admin.create_topic(f"{name}-topic")
    admin.create_subscription(f"{name}-topic", "one")
    wrong = connect(server.connection_string().replace("StandIn", "Another"))
    sends, listens = (connect(server.connection_string(one)) for one in ("send", "listen"))
    general, large = exceptions.ServiceBusError, exceptions.MessageSizeExceededError
    authentication = exceptions.ServiceBusAuthenticationError
    authorization = exceptions.ServiceBusAuthorizationError
    disabled = exceptions.MessagingEntityDisabledError
    wide = message("a", application_properties={"wide": "x" * 33_000})
    many = message("a", application_properties=dict.fromkeys("abc", "x" * 30_000))
    later = message("a", scheduled_enqueue_time_utc=datetime.now(UTC) + SECOND)

    async with wrong, sends, listens:
        await asyncio.gather(
            refused(send(client, f"{name}-none", message("a")), authentication, "client-error"),
            refused(send(wrong, name, message("a")), authentication, "client-error"),
            refused(send(listens, name, message("a")), authorization, "'Send' claim"),
            refused(attach(sends, name), authorization, "'Listen' claim"),
            refused(attach(client, f"{name}-sessions"), general, "non-sessionful"),
            refused(attach(client, name, session_id="a"), general, "does not require sessions"),
            refused(attach(client, f"{name}-topic"), general, "on a topic"),
            refused(
                attach(
                    client, f"{name}-sessions", session_id=NEXT_AVAILABLE_SESSION, max_wait_time=0.2
                ),
                exceptions.OperationTimeoutError,
                "com.microsoft:timeout",
            ),
            refused(
                send(client, f"{name}-topic/subscriptions/one", message("a")),
                general,
                "not-allowed",
            ),
            refused(
                send(client, f"{name}-sessions", [message("a", "key"), message("b")]),
                general,
                "SessionId was not set",
            ),
            refused(
                send(client, f"{name}-partitioned", [message("a", "one"), message("b", "two")]),
                general,
                "distinct SessionId",
            ),
            refused(send(client, name, ServiceBusMessage("x" * 2**18)), large, "262144"),
            refused(send(client, name, [message("b"), wide]), large, "'wide'"),
            refused(send(client, name, many), large, "65536"),
            refused(send(client, name, later), general, "not-implemented"),
            refused(send(client, f"{name}-disabled", message("a")), disabled, "entity-disabled"),
            refused(attach(client, f"{name}-disabled"), disabled, "entity-disabled"),
        )

    assert server.control.counters(name).sent_batches == 0


def test_entities_are_managed(server, admin, name):
    queue = admin.create_queue(name, lock_duration=SECOND)
    admin.update_queue(queue, max_delivery_count=3)
    admin.create_topic(f"{name}/topic")
    for number in range(3):
        admin.create_subscription(f"{name}/topic", f"Sub{number}")
    admin.delete_subscription(f"{name}/topic", "sub1")

    changed = admin.get_queue(name)
    assert (changed.lock_duration, changed.max_delivery_count) == (SECOND, 3)
    listed = admin.list_subscriptions(f"{name}/topic", max_page_size=1)
    assert [one.name for one in listed] == ["Sub0", "Sub2"]
    assert [rule.name for rule in admin.list_rules(f"{name}/topic", "sub0")] == ["$Default"]
    assert admin.get_topic_runtime_properties(f"{name}/topic").subscription_count == 2
    with pytest.raises(ResourceExistsError):
        admin.create_topic(name)
    with pytest.raises(ResourceNotFoundError):
        admin.get_queue(f"{name}-none")
    with pytest.raises(ResourceNotFoundError):
        admin.get_subscription(f"{name}/topic", "sub1")
    with pytest.raises(HttpResponseError, match="RequiresSession"):
        admin.update_queue(changed, requires_session=True)
    with pytest.raises(HttpResponseError, match="LockDuration"):
        admin.create_queue(f"{name}-long", lock_duration=301 * SECOND)
    with pytest.raises(HttpResponseError, match="up to 50"):
        admin.create_subscription(f"{name}/topic", "x" * 51)
    with pytest.raises(HttpResponseError, match="SQL expression"):
        admin.create_rule(f"{name}/topic", "sub0", "bad", filter=SqlRuleFilter("a = = 1"))
    with (
        administration(server.management_port, "send") as weak,
        pytest.raises(ClientAuthenticationError),
    ):
        weak.get_queue(name)


def test_the_url_holds_the_escaped_root_key(server):
    parts = urlsplit(server.url)

    assert f";SharedAccessKey={unquote(parts.password)};" in server.connection_string()
    assert set("+/=") <= set(unquote(parts.password)) - set(parts.password)
    assert parts.query == f"emulator=true&management={server.management_port}"


@soak
async def test_rules_select_messages(server, admin, client, name):
    cases = [
        (SqlRuleFilter("1=1"), "abc"),
        (FalseRuleFilter(), ""),
        (SqlRuleFilter("[the-kind] = 'it''s' OR sys.Label = 'two'"), "ab"),
        (SqlRuleFilter("[The-Kind] <> 'other'"), "a"),
        (SqlRuleFilter("NOT ([the-kind] = 'other')"), "a"),
        (SqlRuleFilter("[the-kind] IS NULL"), "c"),
        (SqlRuleFilter("EXISTS(number) AND [the-kind] is not null"), "b"),
        (CorrelationRuleFilter(label="two", properties={"number": 2}), "b"),
        (CorrelationRuleFilter(label="two", properties={"number": "2"}), ""),
    ]
    admin.create_topic(name)
    for number, (rule, _) in enumerate(cases):
        admin.create_subscription(name, str(number))
        admin.delete_rule(name, str(number), "$Default")
        admin.create_rule(name, str(number), "rule", filter=rule)
    admin.create_subscription(name, "sessions", requires_session=True)
    sent = [
        message("a", "key", application_properties={"the-kind": "it's"}),
        message("b", subject="two", application_properties={"the-kind": "other", "number": 2}),
        message("c", "key"),
    ]

    await send(client, name, sent)

    held = [server.control.messages(f"{name}/subscriptions/{n}") for n in range(len(cases))]
    assert ["".join(ids(one)) for one in held] == [expected for _, expected in cases]
    (dead,) = server.control.messages(f"{name}/subscriptions/sessions/$deadletterqueue")
    assert (dead.message_id, dead.dead_letter_reason) == ("b", "Session id is null.")


@soak
async def test_the_bare_message_is_unchanged(admin, client, name):
    admin.create_queue(name)
    identifier = uuid4()
    value = AmqpAnnotatedMessage(value_body={"n": [1]}, properties={"message_id": identifier})
    large = ServiceBusMessage(b"\x00Su" * 80_000)

    await asyncio.gather(send(client, name, value), send(client, name, large))
    async with client.get_queue_receiver(name, receive_mode="receiveanddelete") as receiver:
        received = {one.body_type.value: one for one in await take(receiver, 2)}

    assert received["value"].body == {b"n": [1]}
    assert received["value"].raw_amqp_message.properties.message_id == identifier
    assert b"".join(received["data"].body) == b"\x00Su" * 80_000
    assert admin.get_queue_runtime_properties(name).size_in_bytes == 0


@soak
async def test_expired_locks_count_as_deliveries(server, admin, client, name):
    admin.create_queue(name, lock_duration=SECOND, max_delivery_count=2)
    await send(client, name, message("a", "key"))

    async with client.get_queue_receiver(name) as receiver:
        first, second = await take(receiver, 2)
        await until(lambda: server.control.messages(f"{name}/$deadletterqueue"))
    async with client.get_queue_receiver(name, sub_queue="deadletter") as receiver:
        (dead,) = await receiver.peek_messages()

    assert counts([first, second]) == [("a", 0), ("a", 1)]
    assert (dead.dead_letter_reason, dead.session_id) == ("MaxDeliveryCountExceeded", "key")
    assert dead.enqueued_time_utc == first.enqueued_time_utc


@soak
async def test_a_lost_lock_refuses_settlement_and_renewal(server, admin, client, name):
    admin.create_queue(name)
    await send(client, name, [message("a"), message("b"), message("c")])

    async with client.get_queue_receiver(name) as receiver:
        first, second = await take(receiver, 2)
        expired = server.control.expire_locks(name)
        lost = exceptions.MessageLockLostError
        await refused(receiver.renew_message_lock(first), lost, "message-lock-lost")
        await refused(receiver.complete_message(second), lost, "message-lock-lost")
        again = await take(receiver, 3)

    assert expired == 2
    assert counts(again) == [("a", 1), ("b", 1), ("c", 0)]


@soak
async def test_locks_outlast_a_connection(server, admin, client, name):
    admin.create_queue(name)
    await send(client, name, [message("a"), message("b")])

    async with client.get_queue_receiver(name) as receiver:
        first, _ = await take(receiver, 2)
        cut = server.control.cut_connections(name)
    async with client.get_queue_receiver(name) as receiver:
        await receiver._settle_message_via_mgmt_link("completed", [first.lock_token])

    assert cut == 1
    assert [(one.message_id, one.locked) for one in server.control.messages(name)] == [("b", True)]


@soak
async def test_a_release_does_not_count_as_a_delivery(server, admin, client, name):
    admin.create_queue(name)
    await send(client, name, message("a"))

    async with client.get_queue_receiver(name) as receiver:
        (one,) = await take(receiver, 1)
        await receiver._handler.settle_messages_async(
            one._delivery_id, one._delivery_tag, "released"
        )
        await until(lambda: not server.control.messages(name)[0].locked)

    assert counts(server.control.messages(name)) == [("a", 0)]


@soak
async def test_sessions_are_exclusive_and_oldest_first(server, admin, client, name):
    admin.create_queue(name, requires_session=True)
    await send(client, name, [message("a", "old"), message("b", "new"), message("c", "old")])

    async def wait_for_session():
        async with next_session(client, name) as receiver:
            return await take(receiver, 2)

    async with next_session(client, name) as first, next_session(client, name) as second:
        received = await take(first, 2)
        await first.session.renew_lock()
        locked = server.control.sessions(name)
        waiting = asyncio.create_task(wait_for_session())
        await refused(
            attach(client, name, session_id="new"), exceptions.SessionCannotBeLockedError, "'new'"
        )
        await first.close()
        after_close = await waiting
        await take(second, 1)
        server.control.expire_locks(name)
        await refused(second.session.renew_lock(), exceptions.SessionLockLostError, "lock-lost")

    assert locked == ["new", "old"]
    assert counts(received) == counts(after_close) == [("a", 0), ("c", 0)]
    assert counts(server.control.messages(name)) == [("a", 0), ("b", 1), ("c", 0)]


@soak
async def test_a_session_lock_expires(server, admin, client, name):
    admin.create_queue(name, requires_session=True, lock_duration=SECOND)

    async with client.get_queue_receiver(name, session_id="empty"):
        await until(lambda: server.control.counters(name).expired_locks)

        assert server.control.sessions(name) == []


@soak
async def test_duplicates_are_dropped_within_the_window(server, admin, client, name):
    admin.create_topic(
        name, requires_duplicate_detection=True, duplicate_detection_history_time_window=SECOND
    )
    server.control.record(name)

    async with client.get_topic_sender(name) as sender:
        await sender.send_messages([message("a"), message("b"), message("a")])
        dropped = server.control.counters(name).dropped_duplicates

        async def accepted_again():
            await sender.send_messages(message("a"))
            return len(server.control.arrivals(name)) > 2

        await until(accepted_again)

    assert dropped == 1
    assert ids(server.control.arrivals(name)) == ["a", "b", "a"]


@soak
async def test_expired_messages_are_dead_lettered(server, admin, client, name):
    admin.create_queue(name, dead_lettering_on_message_expiration=True)
    await send(client, name, [message("a", time_to_live=SECOND / 1000), message("b")])

    async with client.get_queue_receiver(name) as receiver:
        received = await take(receiver, 1)

    assert ids(received) == ["b"]
    (dead,) = server.control.messages(f"{name}/$deadletterqueue")
    assert dead.dead_letter_reason == "TTLExpiredException"


@soak
async def test_a_full_or_deleted_queue_refuses_an_open_sender(admin, client, name):
    admin.create_queue(name, max_size_in_megabytes=1)
    large = ServiceBusMessage("x" * 250_000)

    async with client.get_queue_sender(name) as sender:
        for _ in range(4):
            await sender.send_messages(large)
        quota = exceptions.ServiceBusQuotaExceededError
        await refused(sender.send_messages(large), quota, "maximum entity size")
        await sender.send_messages(message("small"))
        admin.delete_queue(name)

        gone = exceptions.MessagingEntityNotFoundError
        await refused(sender.send_messages(large), gone, "amqp:not-found")


@soak
async def test_throttling_is_scoped_by_prefix(server, admin, client, name):
    admin.create_queue(name)
    admin.create_queue(f"other-{name}")
    busy = exceptions.ServiceBusServerBusyError
    await send(client, name, [message("a"), message("b"), message("c")])

    server.control.throttle(name, 0)
    await asyncio.gather(
        refused(send(client, name, message("d")), busy, "server-busy"),
        refused(attach(client, name), busy, "server-busy"),
        send(client, f"other-{name}", message("a")),
    )
    server.control.throttle(name, 2)
    async with client.get_queue_receiver(name) as receiver:
        received = await take(receiver, 3)
        server.control.throttle(name, 0)
        await refused(receiver.complete_message(received[0]), busy, "server-busy")

    assert ids(received) == ids(server.control.messages(name)) == ["a", "b", "c"]
    assert server.control.counters(name).throttled == 3


@soak
async def test_tokens_are_verified(server, admin, name):
    class Credential:
        def __init__(self, token):
            self.token = token

        async def get_token(self, *_scopes, **_options):
            return AccessToken(self.token, int(time.time()) + 3600)

    async def send_with(token):
        host = f"127.0.0.1:{server.port}"
        async with ServiceBusClient(host, Credential(token), use_tls=False, retry_total=0) as one:
            await send(one, name, message("a"))

    admin.create_queue(name)
    root = POLICIES["root"]
    expired = generate_sas_token(f"sb://127.0.0.1/{name}", root.name, root.key, 1)
    elsewhere = generate_sas_token("sb://127.0.0.1/other", root.name, root.key)

    await asyncio.gather(
        send_with(BEARER_TOKEN),
        *(
            refused(send_with(token), exceptions.ServiceBusAuthenticationError, "client-error")
            for token in ("other", expired, elsewhere)
        ),
    )

    assert ids(server.control.messages(name)) == ["a"]


@soak
@pytest.mark.parametrize("own_server", ["Basic"], indirect=True)
def test_tier_basic_has_only_plain_queues(own_server):
    with administration(own_server.management_port) as admin:
        assert admin.get_namespace_properties().messaging_sku == "Basic"
        with pytest.raises(HttpResponseError, match="Basic"):
            admin.create_topic("topic")
        with pytest.raises(HttpResponseError, match="Basic"):
            admin.create_queue("queue", requires_session=True)


@soak
@pytest.mark.parametrize("own_server", ["Premium"], indirect=True)
async def test_tier_premium_takes_larger_messages_and_a_restart_is_empty(own_server):
    with administration(own_server.management_port) as admin:
        admin.create_queue("queue")
    async with connect(own_server.connection_string()) as client:
        await send(client, "queue", [ServiceBusMessage("x" * 1_000_000)])
    assert len(own_server.control.messages("queue")) == 1

    own_server.kill()
    own_server.start()

    with pytest.raises(LookupError, match="could not be found"):
        own_server.control.messages("queue")


@soak
def test_a_protocol_error_closes_only_its_connection(own_server):
    with closing(socket.create_connection(("127.0.0.1", own_server.port), timeout=60)) as broken:
        broken.sendall(b"this is not AMQP")
        while broken.recv(1024):
            pass

    assert "closing a connection" in own_server.log()
    assert own_server.control.answers()
