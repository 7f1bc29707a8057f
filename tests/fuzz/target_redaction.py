"""Redaction takes any text, and no text around a URL exposes its secrets."""

from postroom._internal.redact import redacted

SEEDS = [b"nats://u:p@a,nats://t@b?token=a@b;c", b"password='a b", b"://" * 500, b"a=b://c%40d"]


def check(data: bytes) -> None:
    text = data.decode(errors="surrogateescape")
    if "s3cr3t" not in text:
        assert "s3cr3t" not in redacted(f"{text} amqp://u:s3cr3t@a,b/?password=s3cr3t{text}")
