"""The `postroom.toml` that `init` writes: every setting, commented out, with its default."""

import json
import re

from postroom._internal.redact import redacted
from postroom.drivers import scheme_of
from postroom.settings import Settings

SECRETS_OMITTED = "Passwords and keys are left out here"
_USER = re.compile(r"[^:/]+://[^\s:/@?'\"]+@(?=[^@]*$)")


def template(store: str, broker: str) -> str:
    """Return the file's text for these URLs, without their passwords."""
    broker_line = _line("broker", broker)
    if Settings(broker=broker).broker_is_implicit and scheme_of(store) != "sqlite":
        broker_line = f"{_NO_BROKER}# {broker_line}"
    return _HEAD + _line("store", store) + _BROKER + broker_line + _REST


def _line(name: str, url: str) -> str:
    # `redacted` also hides a user without a password, which might be a token; this URL needs it.
    user = _USER.match(url)
    at = user.end() if user else 0
    safe = url[:at] + redacted(f"//{url[at:]}").removeprefix("//")
    if safe == url:
        return f"{name} = {json.dumps(url, ensure_ascii=False)}\n"
    base, _, query = safe.partition("?")
    base = base.replace(":***@", "@").replace("***@", "")
    kept = "&".join(option for option in query.split("&") if option and "***" not in option)
    bare = f"{base}?{kept}" if kept else base
    return (
        f"# {SECRETS_OMITTED}: POSTROOM_{name.upper()} has the full URL.\n"
        f"{name} = {json.dumps(bare, ensure_ascii=False)}\n"
    )


_HEAD = """\
# Postroom's settings. All are optional, and the commented-out values are the defaults.
# Durations are written "500ms", "15s", "1h30m" or "7d", sizes 1048576 or "1MiB".
# Environment variables override this file: POSTROOM_STORE, POSTROOM_RELAY__LEASE, ...

# The database with the outbox, which must be your application's. For SQLite, write three slashes
# before a relative path and four before an absolute one.
"""
_BROKER = """
# The broker that messages are published to.
"""
_NO_BROKER = "# A database server has no default broker. This local file serves one machine.\n"
_REST = """\
# Additional brokers go in a table [brokers], each on a line such as audit = "kafka://host"; routes
# and consumers refer to them by name.

# The name of the outbox in `store`, which its messages, logs and metrics then carry:
# for example, outbox_name = "shop".

# For one outbox per module or tenant, remove `store` and add a table [outboxes], each on a line
# such as acme = "postgresql://db/shop?schema=acme". If tenants come and go, add a table [discovery]
# with callback = "shop.tenants:urls", a function that returns the URLs by name. It is called every
# ten seconds, unless you set another, such as interval = "1m".

# How long running handlers may continue after SIGTERM before they are cancelled and rolled back.
# Keep it below your platform's limit (30s on Kubernetes).
grace = "25s"

[relay]
# Other relays take over after this long without a heartbeat. `renewal` is the heartbeat interval,
# and must be less than half of the lease.
# lease = "15s"
# renewal = "5s"

# How often lanes are rebalanced between relays.
# share = "1s"

# The maximum number of messages, and of payload bytes, in one batch. On PostgreSQL, a backlog
# makes batches grow to 2000 messages, unless you change `batch` or set `max_batch`.
# batch = 500
# max_batch_bytes = "8MiB"

# Batches in flight per route: while one waits for the broker, the next is read.
# overlap = 2

# How long the broker may take to confirm: at most lease minus renewal.
# publish_timeout = "5s"

# The longest time between two polls of the outbox, and between two sweeps for due messages.
# poll = "1s"
# sweep = "1s"
# Replaces both for an idle outbox that shares a PostgreSQL database with others.
# idle_poll = "20s"

# After this many unknown outcomes in a row, a message is published alone.
# suspect_after = 2

# The backoff for reconnecting to an unreachable broker or database.
[relay.probe]
# initial = "200ms"
# maximum = "10s"
# factor = 1.5
# jitter = 0.2

[retention]
# Keep sent messages for inspection and replay; with false, they are deleted when sent.
# keep_sent = true
# The ages at which `postroom prune` deletes sent messages and inbox ids. A duplicate that arrives
# later than `inbox` takes effect again, so it must not be shorter than `sent`.
# sent = "7d"
# inbox = "30d"
# Let relays prune once an hour.
# automatic = false

[limits]
# A put that exceeds these limits is refused.
# max_payload_bytes = "1MiB"
# max_headers_bytes = "32KiB"
# max_batch_bytes = "16MiB"
# max_batch = 10000

[log]
# "logfmt" or "json"; "debug", "info", "warning" or "error".
# format = "logfmt"
# level = "info"

[health]
# /health is degraded, and `postroom status --check` fails, when a due message has waited longer
# than this in the outbox, or in a queue or inbox.
# max_age = "5m"
# max_queue_age = "15m"
# Topics that lose unread messages on purpose, and whose gaps are not reported.
# accept_losses = []
# True if a scheduler starts the workers, so that none must run until work is due.
# on_demand = false

# Routes: a message uses the first whose `types` match. Producers and consumers need the same ones.
# Brokers such as Kafka keep the order of a key only within a topic, so give all types of one
# aggregate the same topic. Adapt this route to your types, and add one for each aggregate.
# A consumer that handles only some types of a topic needs errors={UnknownType: "ignore"}.
[[routes]]
name = "orders"
types = ["shop.order-*"]
topic = "shop.orders"

# A type that matches no route gets the defaults below.
# To set one of them, uncomment [[routes]] too, and [routes.retry] for what follows it.
# [[routes]]
# name = "default"
# types = ["*"]
# The topic; by default, the message's type:
# topic = "everything"
# The broker above, or one of [brokers]:
# broker = "default"
# After a dead message, the later ones of its key "park" until an operator acts, or "continue":
# on_dead = "park"
# Count a message as sent when the broker drops it because its topic has no subscriber:
# allow_no_subscribers = false
# Faster, but loses the order of a key when part of a batch is refused:
# pipelined_keys = false
# Delete before publishing, for messages that may be lost but must never be duplicated:
# at_most_once = false
# Let the put write directly to these consumers' inboxes in this database, without a broker:
# consumers = ["billing"]
# With `consumers`, publish to the broker as well:
# publish = false
# Publish to OUTBOX.TOPIC, so that each tenant has its own topics and queues:
# per_outbox = false
# Leave publishing to Debezium (PostgreSQL to Kafka); see `postroom debezium`:
# external = false
# Publish in the CloudEvents format too, with this source:
# cloudevents = "https://example.com/shop"
# [routes.retry]
# max_attempts = 25
# initial = "1s"
# maximum = "1h"
# factor = 2.0
# jitter = 0.2
"""
