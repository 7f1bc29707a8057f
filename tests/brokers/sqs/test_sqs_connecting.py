"""URLs, credentials and secrets."""

import os
import traceback

import pytest

from postroom.brokers.sqs import SqsBroker
from postroom.drivers import open_broker
from postroom.errors import BrokerUnavailable, SettingsError
from tests.brokers.sqs.fixtures import error, new_session
from tests.support.forks import in_child, preloaded
from tests.support.servers import needed, sqs_servers


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("sqs://", "only a region"),
        ("sqs://id:hunter2@", "only a region"),
        ("sqs://id:hunter2@localhost:9324", "endpoint=http"),
        ("sqs://eu-west-1/orders", "option queues"),
        ("sqs://sqs.eu-west-1.amazonaws.com", "only a region"),
        ("https://sqs.eu-west-1.amazonaws.com/111122223333/orders", "queues=NAME"),
        ("sns://eu-west-1", "sqs://REGION"),
        ("sqs://id:hunter2/x@eu-west-1", "%2F"),
        ("sqs://id:hunter2", "malformed"),
        ("sqs://hunter2@eu-west-1", "both"),
        ("sqs://id:hunter2@eu-west-1?profile=shop", "only one of"),
        ("sqs://eu-west-1?aws_secret_access_key=hunter2", "unknown option"),
        ("sqs://eu-west-1?endpoint=http://me:hunter2@localhost", "without credentials"),
        ("sqs://eu-west-1?endpoint=localhost:9324", "such as http"),
        ("sqs://eu-west-1?wait_time=0s", "from 1 to 20"),
        ("sqs://eu-west-1?visibility_timeout=1500ms", "whole number"),
        ("sqs://eu-west-1?prefix=prod.", "prefix must"),
        ("sqs://eu-west-1?account=1", "12 digits"),
        ("sqs://eu-west-1?queues=a.fifo&fifo=false", "remove the option"),
        ("sqs://eu-west-1?queues=arn:aws:sqs:eu-west-1:1:a", "not URLs or ARNs"),
        ("sqs://eu-west-1?attributes=AWS.trace", "reserved"),
        ('sqs://eu-west-1?filters={"region":["eu"]}', "map groups"),
        (f"sqs://eu-west-1?endpoint=http://localhost&cacertfile={os.__file__}", "without TLS"),
    ],
    ids=lambda value: value[:50],
)
def test_a_wrong_url_names_the_cause_and_no_secret(url, cause):
    with pytest.raises(SettingsError, match=cause) as raised:
        open_broker(url)

    assert "hunter2" not in "".join(traceback.format_exception(raised.value))


def test_the_class_says_where_options_go():
    with pytest.raises(ValueError, match="keyword arguments"):
        SqsBroker("sqs://eu-west-1?queues=*")


def test_keys_in_a_url_are_decoded_and_hidden():
    broker = open_broker("sqs://id:hunter2%2F+@us-gov-west-1/")

    assert broker._options.address.secret_key == "hunter2/+"  # noqa: S105
    assert "hunter2" not in f"{broker!r} {vars(broker)}"


@pytest.mark.parametrize(("region", "partition"), [("cn-north-1", "aws-cn"), ("eu-west-1", "aws")])
async def test_an_arn_has_the_partition_of_its_region(sqs, region, partition):
    options = {"session": sqs.session, "endpoint": sqs.endpoint, "account": "1" * 12}
    broker = SqsBroker(f"sqs://{region}", **options)
    await broker.open()

    assert await broker._client.topic_arn("a") == f"arn:{partition}:sns:{region}:{'1' * 12}:a"


async def test_errors_quote_no_token(sqs):
    sqs.before["GetQueueUrl"] = error("SignatureDoesNotMatch", 403, "x-amz-security-token:hunter2")

    for session in (sqs.session, new_session(token="hunter2\n")):  # noqa: S106
        with pytest.raises(BrokerUnavailable) as raised:
            await (await sqs.broker(session=session)).ping()
        assert "hunter2" not in "".join(traceback.format_exception(raised.value))


async def test_credentials_that_appear_later_are_used(sqs, tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    for name in ("AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE", "BOTO_CONFIG"):
        monkeypatch.setenv(name, str(tmp_path / name))
    credentials = tmp_path / "AWS_SHARED_CREDENTIALS_FILE"
    broker = await sqs.broker(session=None, profile="shop")

    with pytest.raises(BrokerUnavailable, match=r"profile \(shop\)"):
        await broker.ping()
    credentials.write_text("[shop]\n")
    with pytest.raises(BrokerUnavailable, match="no AWS credentials"):
        await broker.ping()
    credentials.write_text("[shop]\naws_access_key_id=test\naws_secret_access_key=dummy\n")
    await broker.ping()


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
@pytest.mark.parametrize("server", needed(sqs_servers(), "ElasticMQ"))
def test_a_forked_worker_opens_its_own_connections(server):
    broker = open_broker(server.url)

    async def reopen():
        inherited = broker._client
        await broker.open()
        await broker.ping()
        return broker._client is not inherited

    with preloaded(broker, "used"):
        assert in_child(reopen)
