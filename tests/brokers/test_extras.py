"""A service keeps its old client installed while it moves in, and so that it can go back."""

import subprocess
import sys
import tomllib

import pytest

from tests.support.manual import ROOT

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
OLD_CLIENTS = [
    "aio-pika",
    "aioboto3",
    "aiobotocore",
    "aiokafka",
    "azure-servicebus",
    "boto3",
    "celery[redis,sqs]",
    "confluent-kafka",
    "dramatiq[rabbitmq,redis]",
    "faststream[rabbit,kafka,confluent,nats,redis]",
    "kafka-python",
    "kombu[azureservicebus,confluentkafka,redis,sqs]",
    "nats-py",
    "pika",
    "redis",
    "rq",
]


def resolve(*requirements):
    """Return the version of each package that an installation would choose."""
    done = subprocess.run(
        [sys.executable, "-m", "uv", "pip", "compile", "--no-header", "--no-annotate", "-"],
        input="\n".join(requirements),
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return dict(line.split("==") for line in done.stdout.splitlines())


@pytest.mark.soak  # it asks the package index
@pytest.mark.timeout(300)
@pytest.mark.parametrize("client", OLD_CLIENTS)
def test_all_extras_install_beside_the_latest_release_of_a_client(client):
    name = client.partition("[")[0]
    latest = resolve(name)[name]
    ours = [requirement for extra in EXTRAS.values() for requirement in extra]

    assert resolve(f"{client}=={latest}", *ours)[name] == latest
