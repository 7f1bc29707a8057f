"""Redis Sentinel. The lab's `leader-killed` covers promotions under load."""

import signal
from contextlib import suppress
from datetime import timedelta

import pytest

from postroom._internal.redact import redacted
from postroom.brokers.redis.url import parse
from postroom.drivers import open_broker
from postroom.errors import BrokerUnavailable, SettingsError
from postroom.lab.servers.redis import RedisServer, installed
from postroom.lab.servers.sentinel import SentinelServer
from tests.brokers.redis.fixtures import TOPIC, Refused, ask, ids, message, opened, outcome, pings
from tests.support.certificates import certificates
from tests.support.servers import missing
from tests.support.waiting import until

URL = (
    "rediss+sentinel://app:s3cr3t@a,[::1]:5/shop/2?sentinel_username=ops&sentinel_password=s3cr3t2"
)


def test_the_url_has_separate_credentials_for_sentinels():
    url = parse(URL, {})

    assert (url.place, url.secure) == ("a:26379,[::1]:5/shop/2", True)
    assert (url.username, url.password) == ("app", "s3cr3t")
    assert (url.sentinel_username, url.sentinel_password) == ("ops", "s3cr3t2")
    assert "s3cr3t" not in f"{url!r} {redacted(URL)} {vars(open_broker(URL))!r}"


def test_the_sentinel_password_may_come_from_the_environment():
    url = parse("redis+sentinel://a/shop", {"POSTROOM_REDIS_SENTINEL_PASSWORD": "s3cr3t"})

    assert (url.password, url.sentinel_password, url.database) == (None, "s3cr3t", 0)


@pytest.mark.parametrize(
    ("url", "error"),
    [
        ("redis+sentinel://:s3cr3t@a,b", "name of the service"),
        ("redis+sentinel://:s3cr3t@a/0/shop", "must be a number"),
        ("redis+sentinel://:s3cr3t/x@a/shop", "malformed"),
        ("redis://a?sentinel_password=s3cr3t", "need a redis.sentinel"),
        ("sentinel://:s3cr3t@a;sentinel://:s3cr3t@b", "write redis.sentinel"),
    ],
)
def test_a_wrong_url_is_explained_without_its_password(url, error):
    with pytest.raises(SettingsError, match=error) as caught:
        open_broker(url)

    assert "s3cr3t" not in str(caught.value)


@pytest.fixture
def monitor(request):
    def start(primary, *, port=None, epoch=0, **options):
        sentinel = SentinelServer(primary.program, **options)
        request.addfinalizer(sentinel.remove)
        sentinel.monitor(port or primary.port, quorum=1, epoch=epoch)
        sentinel.start()
        return sentinel

    return start


def url_of(*sentinels, service="shop"):
    hosts = ",".join(f"127.0.0.1:{sentinel.port}" for sentinel in sentinels)
    return f"redis+sentinel://{hosts}/{service}"


@pytest.mark.soak
async def test_a_switchover_loses_nothing_that_the_replica_confirmed(
    serve, monitor, client, prefix
):
    old, new = serve(repl_diskless_sync_delay="0"), serve(repl_diskless_sync_delay="0")
    new.follow(old)
    sentinel = monitor(old)
    broker = await opened(client, url_of(sentinel), replicas=1)
    confirmed, stream = [], f"{prefix}:{TOPIC}"

    async def publish():
        name = f"m{len(confirmed)}"
        if await outcome(broker, message(name), timeout=timedelta(seconds=0.5)) == [None]:
            confirmed.append(name)
        return confirmed

    async def fails_over():
        with suppress(Refused):  # until the sentinel has reached the replica
            return await ask(sentinel.url, "SENTINEL", "FAILOVER", "shop")

    async def writes_to_new():
        await publish()
        with suppress(ConnectionError, EOFError):  # the promotion disconnects every client
            return b"postroom-publisher" in await ask(new.url, "CLIENT", "LIST")

    await until(publish)
    # Sentinel can then neither demote the old primary nor disconnect its clients.
    await ask(old.url, "ACL", "SETUSER", "default", "-slaveof", "-replicaof", "-client|kill")
    await until(fails_over)
    await until(writes_to_new)

    assert set(confirmed) <= set(await ids(new.url, stream))
    assert (await ask(old.url, "ROLE"))[0] == b"master"


@pytest.mark.soak
async def test_an_outdated_sentinel_that_remains_is_not_followed(serve, monitor, client, prefix):
    old, new = serve(), serve()
    current = [monitor(new, epoch=1), monitor(new, epoch=1)]
    broker = await opened(client, url_of(monitor(old), *current))
    await outcome(broker, message("a"))

    for sentinel in current:
        sentinel.kill()
    await until(lambda: [answer.epoch for answer in broker._options.sentinels._primaries()] == [0])
    await outcome(broker, message("b"))

    assert await ids(new.url, f"{prefix}:{TOPIC}") == ["a", "b"]


@pytest.mark.soak
async def test_frozen_and_outdated_sentinels_are_passed_over(serve, monitor, client, prefix):
    old, new = serve(), serve()
    sentinels = [monitor(old), monitor(old), monitor(new, epoch=1)]
    sentinels[0].signal(signal.SIGSTOP)
    broker = await opened(client, url_of(*sentinels))

    await outcome(broker, message("a"))
    for sentinel in sentinels:
        sentinel.kill()
    await until(lambda: not broker._options.sentinels.addresses)
    await outcome(broker, message("b"))

    assert await ids(new.url, f"{prefix}:{TOPIC}") == ["a", "b"]


@pytest.mark.soak
@pytest.mark.parametrize(
    ("state", "votes"), [("dead", 1), ("dead", 2), ("replica", 2), ("writable", 1)]
)
async def test_a_wrong_address_at_the_same_epoch(serve, monitor, client, prefix, state, votes):
    primary, wrong = sorted([serve(), serve()], key=lambda server: server.port)
    if state == "dead":
        wrong.kill()
    elif state == "replica":
        wrong.follow(serve())
    sentinels = [monitor(server) for server in [wrong] * votes + [primary] * (3 - votes)]
    broker = await opened(client, url_of(*sentinels))

    await until(lambda: pings(broker), within=20)
    await outcome(broker, message("a"))

    assert await ids(primary.url, f"{prefix}:{TOPIC}") == ["a"]


@pytest.mark.soak
async def test_errors_name_their_cause(serve, monitor, client):
    plain, primary = serve(), serve(requirepass="s3cr3t")
    sentinel = monitor(primary, settings={"requirepass": "other"})
    login = "?sentinel_password=other"
    errors = {
        url_of(plain): "is not a sentinel",
        url_of(sentinel): "refused the credentials: check sentinel_username",
        url_of(sentinel) + "?sentinel_password=s3cr3t": "check sentinel_username",
        url_of(sentinel, service="shoq") + login: r"monitors only \['shop'\]",
        url_of(sentinel) + login: f"primary 127.0.0.1:{primary.port} .* refused the credentials",
    }

    for url, error in errors.items():
        broker = await opened(client, url)
        with pytest.raises(BrokerUnavailable, match=error) as caught:
            await broker.ping()
        assert "s3cr3t" not in str(caught.value)
    assert await pings(await opened(client, f"{url_of(sentinel)}{login}&password=s3cr3t"))


@pytest.mark.soak
async def test_tls_to_the_sentinel_and_the_primary(monitor, client, request):
    program = installed().get("redis") or missing("Redis")  # the wheel's Valkey has no TLS
    with certificates() as folder:
        primary = RedisServer(program, certificates=folder)
        request.addfinalizer(primary.remove)
        primary.start()
        settings = {"tls-replication": "yes"}
        sentinel = monitor(primary, port=primary.tls_port, certificates=folder, settings=settings)
        url = f"rediss+sentinel://127.0.0.1:{sentinel.tls_port}/shop"
        trusting = await opened(client, url, cacertfile=str(folder / "ca.pem"))
        distrusting = await opened(client, url)

        assert await outcome(trusting, message("a")) == [None]
        with pytest.raises(BrokerUnavailable, match="certificate verify failed"):
            await distrusting.ping()
