"""Security options of a broker never resolve to the weaker of two."""

import pytest

from postroom.brokers.kafka import KafkaBroker
from postroom.brokers.redis import RedisBroker
from postroom.drivers import open_broker
from postroom.errors import SettingsError


@pytest.mark.parametrize(
    "url",
    [
        "amqps://host?verify=verify_peer&no_verify_ssl=1",
        "amqps://host?auth_mechanism=external&external=false",
        "tls://host?verify=true&verify=false",
        "rediss://host?ssl_cert_reqs=none&verify=true",
        "rediss://host?ssl_cert_reqs=required&ssl_cert_reqs=CERT_NONE",
        "redis://host?ssl=true&ssl=false",
        "kafka://host?tls=true&tls=false",
        "kafka://host?security.protocol=ssl&security.protocol=plaintext",
        "kafka://host?enable.ssl.certificate.verification=true",
        "kafka+ssl://host?enable.ssl.certificate.verification=false&verify=true",
        "kafka+ssl://host?verify=true&ssl.endpoint.identification.algorithm=none",
        "kafka+ssl://host?verify=false&ssl.endpoint.identification.algorithm=https",
        "kafka://user:secret@host?sasl=SCRAM-SHA-512&sasl.mechanisms=PLAIN",
        "servicebus://policy:secret@host?emulator=false&emulator=true",
        "Endpoint=sb://host;SharedAccessSignature=s;UseDevelopmentEmulator=false;emulator=true",
    ],
)
def test_a_weaker_option_does_not_override(url):
    with pytest.raises(SettingsError, match=r"contradicts|needs the option tls"):
        open_broker(url)


def test_the_classes_refuse_it_too():
    with pytest.raises(ValueError, match="contradicts"):
        RedisBroker("redis://host?ssl=true&ssl=false")
    with pytest.raises(ValueError, match="contradicts"):
        KafkaBroker("kafka://host?security.protocol=ssl", config={"security.protocol": "plaintext"})


def test_certificates_for_an_emulator_are_refused():
    with pytest.raises(SettingsError, match="without TLS"):
        open_broker("servicebus://policy:secret@host?emulator=true", cacertfile=__file__)


@pytest.mark.parametrize(
    ("url", "verify"),
    [
        ("rediss://host?ssl_cert_reqs=required&verify=false", True),
        ("rediss://host?ssl_cert_reqs=none&verify=false", False),
        ("amqps://host?verify=false&verify=true", True),
    ],
)
def test_agreeing_and_stronger_options_apply(url, verify):
    assert open_broker(url)._options.tls.verify is verify


@pytest.mark.parametrize(
    "url",
    [
        *(
            f"{scheme}://host?verify=true"
            for scheme in ("amqp", "kafka", "nats", "redis", "valkey")
        ),
        "amqp://host?verify=verify_peer",
        "kafka://host?security.protocol=plaintext&verify=true",
    ],
)
def test_verify_without_tls_is_refused(url):
    with pytest.raises(SettingsError, match="verify does not turn on TLS"):
        open_broker(url)


@pytest.mark.parametrize(
    ("url", "options"),
    [
        *(
            (f"{scheme}://host", {})
            for scheme in ("amqps", "kafka+ssl", "tls", "rediss", "valkeys")
        ),
        ("rediss+sentinel://host/service", {}),
        ("kafka://host?tls=true", {}),
        ("kafka://host", {"tls": True}),
        ("kafka://user:secret@host?security.protocol=SASL_SSL", {}),
        ("kafka://host", {"config": {"security.protocol": "SSL"}}),
    ],
)
def test_verify_is_accepted_with_each_way_to_turn_on_tls(url, options):
    open_broker(url, verify=True, **options)
