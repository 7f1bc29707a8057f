"""Kafka, NATS and Redis URLs as their own clients and hosted services write them."""

from datetime import timedelta

import pytest

from postroom.drivers import open_broker
from postroom.errors import SettingsError


@pytest.mark.parametrize(
    ("url", "place"),
    [
        ("nats://a,nats://b", "a:4222,b:4222"),
        ("nats://ann:pw@a:1, tls://ann:pw@b:2?stream=shop&max_bytes=1MiB", "a:1,b:2"),
        ("kafka+ssl://a:1,kafka+ssl://b:2", "a:1,b:2"),
        ("kafka://a:1, b:2", "a:1,b:2"),
        ("valkey://a/1", "a:6379/1"),
        ("redis://a?db=2&health_check_interval=30&prefix=shop", "a:6379/2"),
    ],
)
def test_servers(url, place):
    assert open_broker(url).place == place


def test_the_environment_has_the_password_of_a_user_in_the_url(monkeypatch):
    for name in ("KAFKA", "NATS", "REDIS"):
        monkeypatch.setenv(f"POSTROOM_{name}_PASSWORD", "s3cr3t")

    kafka, *others = (open_broker(f"{name}://shop@a") for name in ("kafka", "nats", "redis"))

    assert (kafka._config["sasl.username"], kafka._config["sasl.password"]) == ("shop", "s3cr3t")
    for address in (broker._options.url for broker in others):
        assert (address.username, address.password) == ("shop", "s3cr3t")


@pytest.mark.parametrize("start", ["rediss://a?", "valkeys://a?", "redis://a?ssl=True&"])
def test_options_of_redis_py(start):
    options = open_broker(f"{start}ssl_cert_reqs=CERT_NONE&socket_connect_timeout=2")._options

    assert options.url.secure
    assert not options.tls.verify
    assert options.connect_timeout == timedelta(seconds=2)


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("kafka+ssl://a", {"security.protocol": "ssl"}),
        (
            "kafka://a?compression=zstd&client.rack=r",
            {"compression.type": "zstd", "client.rack": "r"},
        ),
        (
            (
                "kafka://a?security.protocol=SASL_SSL&sasl.mechanisms=SCRAM-SHA-512&sasl.username=ann"
                "&sasl.password=pw&session.timeout.ms=45000&acks=all"
            ),
            {"security.protocol": "sasl_ssl", "sasl.mechanism": "SCRAM-SHA-512"},
        ),
        (
            "kafka://ann:pw@a?sasl=oauthbearer&sasl.oauthbearer.token.endpoint.url=http://127.0.0.1/t",
            {"sasl.oauthbearer.method": "oidc", "sasl.oauthbearer.client.secret": "pw"},
        ),
    ],
)
def test_kafka_properties_reach_the_client(url, expected):
    config = open_broker(url)._config

    assert {name: config[name] for name in expected} == expected


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("kafka://a?acks=1", "in-sync replicas"),
        ("kafka://a?topic.request.required.acks=0", "in-sync replicas"),
        ("kafka://a?enable.idempotence=false", "order of a key"),
        ("kafka://a?enable.auto.commit=true", "after its message is done"),
        ("kafka://a?auto.offset.reset=latest", "skip messages"),
        ("kafka://a?partitioner=random", "must be one of"),
        ("kafka://a?linger.ms=soon", "linger.ms with this value"),
        ("kafka://a?lingr.ms=5", "property 'lingr.ms'"),
        ("kafka://a?sasl.jaas.config=x", "Java"),
        ("kafka://a?ssl.truststore.location=x", "Java"),
        ("kafka://a?tls=true&security.protocol=plaintext", "need ssl"),
        ("kafka://a?ssl.key.password=s3cr3t", "tls=true"),
        ("kafka://a?sasl=OAUTHBEARER", "oauth_cb"),
        ("nats://ann:s3cr3t@a,nats://bob:s3cr3t@b", "same credentials"),
        ("nats://a?declare=true,nats://ann:s3cr3t@b", "after the last URL"),
        ("kafka://a?tls=true;kafka://ann:s3cr3t@b", "after the last URL"),
        ("nats//ann:s3cr3t@a", "is not a URL"),
        ("nats://a?creds=/no/such/file", "cannot be read"),
        ("redis://ann:s3cr3t@a,b", "one Redis endpoint"),
        ("redis://a?ssl_cert_reqs=required", "rediss://"),
        ("rediss://a?ssl_check_hostname=false", "checked together"),
        ("rediss://a?ssl_password=s3cr3t", "'ssl_password'"),
    ],
)
def test_a_refusal_names_the_cause(url, cause):
    with pytest.raises(SettingsError, match=cause) as caught:
        open_broker(url)

    assert "s3cr3t" not in str(caught.value)


@pytest.mark.parametrize("url", ["kafka://a", "redis://a?single_active_consumer=true"])
def test_order_holds_only_within_a_topic(url):
    assert not open_broker(url).features.ordered_across_topics
