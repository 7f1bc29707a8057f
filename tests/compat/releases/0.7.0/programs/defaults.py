"""The default of each setting, of each documented option, and of the command line's flags.

docs/reference/compatibility.md: "The promises also apply to what the recordings do not cover:
default values, exit codes"
docs/guides/consumers.md: "Up to `concurrency` handlers (default 8) run at once"
docs/reference/settings.md: "There is no limit by default; `postroom init` writes `"25s"`"
docs/reference/settings.md: "Environment variables, which override the file"

Expected output:

    run: --loop=auto
    dead replay: --max-failures=0 --timeout=30s
    cancel: --timeout=15s
    console: --listen=127.0.0.1:8025
    monitor: --listen=127.0.0.1:8080
    rehearse: --sample=1000
    status: --watch=2
    the file of init differs in: grace=25s
    its store: sqlite:///postroom.db
    settings: store=sqlite:///postroom.db broker=sqlite:///postroom-broker.db grace=None
      outbox_name=None
    discovery: callback=None interval=10s
    relay: lease=15s renewal=5s share=1s batch=500 max_batch=None max_batch_bytes=8388608
      overlap=2 publish_timeout=5s poll=1s sweep=1s idle_poll=20s suspect_after=2 keep_sent=True
    relay.probe: initial=0.2s maximum=10s factor=1.5 jitter=0.2
    retention: sent=604800s inbox=2592000s automatic=False
    limits: max_payload_bytes=1048576 max_headers_bytes=32768 max_batch_bytes=16777216
      max_batch=10000
    log: format=logfmt level=info
    health: max_age=300s max_queue_age=900s
    Route: name=default types=* topic=None broker=default consumers= publish=False
      per_outbox=False external=False on_dead=continue allow_no_subscribers=False
      pipelined_keys=False at_most_once=False retry.max_attempts=10 retry.backoff.initial=1s
      retry.backoff.maximum=300s retry.backoff.factor=2.0 retry.backoff.jitter=0.2
    a route of the settings is the same: True
    consumer: broker=default mode=direct concurrency=8 batch=1 timeout=None time_limit=None
      on_dead=continue on_failover=continue versions=None starts=3 keep_handled=False lease=15s
      poll=1s rate_limit=None savepoint_commits=False retry.max_attempts=10
      retry.backoff.initial=1s retry.backoff.maximum=300s
    consumer tasks: broker=None mode=direct concurrency=8 batch=1 timeout=None time_limit=None
      on_dead=continue on_failover=continue versions=None starts=3 keep_handled=False lease=15s
      poll=1s rate_limit=None savepoint_commits=False retry.max_attempts=10
      retry.backoff.initial=1s retry.backoff.maximum=300s
    consumer webhooks: broker=None mode=direct concurrency=200 batch=1 timeout=20s time_limit=None
      on_dead=park on_failover=continue versions=None starts=3 keep_handled=False lease=15s
      poll=1s rate_limit=None savepoint_commits=False retry.max_attempts=100
      retry.backoff.initial=5s retry.backoff.maximum=3600s
    Message: content_type=application/json
    message: revision=1 sensitive=False
    Codec: content_type=application/json blocking=False
    Consumer.on: transaction=True inbox=True
    ParkGaps: first=1 patience=300s most=1000
    RetryAfter: count_attempt=True
    Source: start=earliest
    Health: longest_handler=900s longest_rejection=120s
    LogObserver: window=10s burst=20
    Operations: passive=False
    Operations.audit: limit=100
    Operations.blocked_keys: limit=100
    Operations.cancel: timeout=15s
    Operations.dead_letters: limit=100
    Operations.find: limit=50
    Operations.preview: limit=10000
    Operations.prune: allow_duplicates=False
    Operations.reconcile: include_in_flight=False
    Operations.rehearse: sample=1000
    Operations.replay_dead: limit=None allow_duplicates=False
    Operations.replay_sent: limit=None allow_duplicates=False
    Lists.dead: limit=50
    ReplayControl: canary=0 max_failures=0 timeout=30s
    asyncpg_transactions: patience=30s
    Lifespan: relay=True consume=True
    app_fixture: autouse=False eager=False
    Harness: eager=False
    Endpoint: concurrency=1
    SqliteStore: prefix=postroom_ busy_timeout=5s
    PostgresqlStore: prefix=postroom_ connections=4
    MysqlStore: prefix=postroom_ connections=4 poll_interval=0.05s
    MssqlStore: prefix=postroom_ connections=4 poll_interval=0.05s
    EmbeddedBroker: lease=15s busy_timeout=5s max_message_bytes=1048576
    EmbeddedBroker: retention=86400s unclaimed_retention=604800s
    RabbitmqBroker: exchange=postroom queue_type=quorum single_active_consumer=True declare=False
      verify=True
    RabbitmqBroker: max_message_bytes=16777216 max_in_flight=500 heartbeat=10s connect_timeout=5s
    KafkaBroker: group_prefix= declare=False session_timeout=45s connect_timeout=5s tls=False
      verify=True
    NatsBroker: stream=postroom declare=False max_in_flight=1000 heartbeat=10s inbox_prefix=_INBOX
      verify=True tls_first=False
    RedisBroker: prefix=postroom declare=False missing_stream=refuse max_message_bytes=16777216
      max_in_flight=1000 lease=30s
    RedisBroker: replicas=0 fsync=False delete_acked=False single_active_consumer=False
      verify=True
    SqsBroker: prefix= fifo=True declare=False raw_delivery=False visibility_timeout=30s
      wait_time=2s
    SqsBroker: max_requests=8 connect_timeout=10s
    ServiceBusBroker: sessions=True max_sessions=32 declare=False connect_timeout=15s
      emulator=False
    durations: 1h30m=5400s 1h 30m=5400s 90min=5400s 7 days=604800s PT15S=15s 250ms=0.25s
      1w=604800s 2S=2s 36500d=3153600000s
    sizes: 1024=1024 1MiB=1048576 1Mi=1048576 1.5 MB=1500000 2kb=2000
    true=1;yes=1;ON=1;1=1;false=0;no=0;off=0;0=0;
    unknown key: SettingsError
    unknown key of a section: SettingsError
    too long: SettingsError
    months: SettingsError
    bare retention: SettingsError
    inbox below sent: SettingsError
    renewal of half the lease: SettingsError
    broker without URL: SettingsError
    zero: ValueError ValueError ValueError
    file and variable: batch=9 overlap=3
    POSTROOM_CONFIG: grace=2s relay.batch=500
    argument and file: grace=3s relay.batch=7
"""

import inspect
import re
import sys
import tomllib
from datetime import timedelta
from operator import attrgetter
from pathlib import Path
from pkgutil import resolve_name
from textwrap import fill

from shell import forked, raised

from postroom import Backoff, Postroom, RelayOptions, RetryPolicy, Route, Settings
from postroom.webhooks import WebhookSender

BACKOFF = "initial maximum factor jitter"
SETTINGS = {
    "": "store broker grace outbox_name",
    "discovery": "callback interval",
    "relay": "lease renewal share batch max_batch max_batch_bytes overlap publish_timeout poll "
    "sweep idle_poll suspect_after keep_sent",
    "relay.probe": BACKOFF,
    "retention": "sent inbox automatic",
    "limits": "max_payload_bytes max_headers_bytes max_batch_bytes max_batch",
    "log": "format level",
    "health": "max_age max_queue_age",
}
ROUTE = (
    "name types topic broker consumers publish per_outbox external on_dead allow_no_subscribers "
    "pipelined_keys at_most_once retry.max_attempts retry.backoff.initial retry.backoff.maximum "
    "retry.backoff.factor retry.backoff.jitter"
)
CONSUMER = (
    "broker mode concurrency batch timeout time_limit on_dead on_failover versions starts "
    "keep_handled lease poll rate_limit savepoint_commits retry.max_attempts "
    "retry.backoff.initial retry.backoff.maximum"
)
SIGNATURES = """
    :Message content_type
    :message revision sensitive
    :Codec content_type blocking
    :Consumer.on transaction inbox
    :ParkGaps first patience most
    :RetryAfter count_attempt
    :Source start
    .observe.health:Health longest_handler longest_rejection
    .observe.logs:LogObserver window burst
    .operations:Operations passive
    .operations:Operations.audit limit
    .operations:Operations.blocked_keys limit
    .operations:Operations.cancel timeout
    .operations:Operations.dead_letters limit
    .operations:Operations.find limit
    .operations:Operations.preview limit
    .operations:Operations.prune allow_duplicates
    .operations:Operations.reconcile include_in_flight
    .operations:Operations.rehearse sample
    .operations:Operations.replay_dead limit allow_duplicates
    .operations:Operations.replay_sent limit allow_duplicates
    .operations:Lists.dead limit
    .operations:ReplayControl canary max_failures timeout
    .connections:asyncpg_transactions patience
    .integrations.asgi:Lifespan relay consume
    .testing.fixtures:app_fixture autouse eager
    .testing.harness:Harness eager
    .webhooks:Endpoint concurrency
    .stores.sqlite:SqliteStore prefix busy_timeout
    .stores.postgresql:PostgresqlStore prefix connections
    .stores.mysql:MysqlStore prefix connections poll_interval
    .stores.mssql:MssqlStore prefix connections poll_interval
    .brokers.sqlite:EmbeddedBroker lease busy_timeout max_message_bytes
    .brokers.sqlite:EmbeddedBroker retention unclaimed_retention
    .brokers.rabbitmq:RabbitmqBroker exchange queue_type single_active_consumer declare verify
    .brokers.rabbitmq:RabbitmqBroker max_message_bytes max_in_flight heartbeat connect_timeout
    .brokers.kafka:KafkaBroker group_prefix declare session_timeout connect_timeout tls verify
    .brokers.nats:NatsBroker stream declare max_in_flight heartbeat inbox_prefix verify tls_first
    .brokers.redis:RedisBroker prefix declare missing_stream max_message_bytes max_in_flight lease
    .brokers.redis:RedisBroker replicas fsync delete_acked single_active_consumer verify
    .brokers.sqs:SqsBroker prefix fifo declare raw_delivery visibility_timeout wait_time
    .brokers.sqs:SqsBroker max_requests connect_timeout
    .brokers.servicebus:ServiceBusBroker sessions max_sessions declare connect_timeout emulator
"""
# test_interface.py checks that the flags exist; operator_lists.py checks the limits of lists.
FLAGS = {
    "run": ["--loop"],
    "dead replay": ["--max-failures", "--timeout"],
    "cancel": ["--timeout"],
    "console": ["--listen"],
    "monitor": ["--listen"],
    "rehearse": ["--sample"],
    "status": ["--watch"],
}


def text(value):
    if isinstance(value, timedelta):
        return f"{value.total_seconds():.10g}s"
    return ",".join(value) if isinstance(value, tuple | list) else str(value)


def report(title, values):
    line = " ".join(f"{name}={text(value)}" for name, value in values.items())
    print(fill(f"{title}: {line}", 94, subsequent_indent="  ", break_on_hyphens=False))


def attributes(owner, names):
    return {name: attrgetter(name)(owner) for name in names.split()}


def sections(settings):
    return {
        section or "settings": attributes(
            attrgetter(section)(settings) if section else settings, names
        )
        for section, names in SETTINGS.items()
    }


def report_flags():
    for command, flags in FLAGS.items():
        usage = forked(f"COLUMNS=300 postroom {command} --help").stdout
        patterns = {flag: rf" {flag} .*default: ([\w.:]*\w)" for flag in flags}
        report(command, {flag: re.search(pattern, usage)[1] for flag, pattern in patterns.items()})


def report_written_file(defaults):
    Path("new").mkdir()
    forked("postroom init", "new").check_returncode()
    written = sections(Settings.load("new/postroom.toml", environ={}))
    differences = {
        name: value
        for section, values in written.items()
        for name, value in values.items()
        if value != defaults[section][name] and name not in {"store", "broker"}
    }
    report("the file of init differs in", differences)
    print("its store:", tomllib.loads(Path("new/postroom.toml").read_text())["store"])


def report_formats():
    def grace(value):
        return Settings.from_mapping({"grace": value}).grace

    def size(value):
        return Settings.from_mapping(
            {"limits": {"max_payload_bytes": value}}
        ).limits.max_payload_bytes

    durations = ["1h30m", "1h 30m", "90min", "7 days", "PT15S", "250ms", "1w", "2S", "36500d"]
    report("durations", {value: grace(value) for value in durations})
    report("sizes", {value: size(value) for value in [1024, "1MiB", "1Mi", "1.5 MB", "2kb"]})
    for word in ["true", "yes", "ON", "1", "false", "no", "off", "0"]:
        environ = {"POSTROOM_RETENTION__AUTOMATIC": word}
        sys.stdout.write(f"{word}={Settings.load(environ=environ).retention.automatic:d};")
    print()
    refused = {
        "unknown key": {"retension": {}},
        "unknown key of a section": {"relay": {"bach": 1}},
        "too long": {"grace": "36501d"},
        "months": {"grace": "2M"},
        "bare retention": {"retention": {"sent": 7}},
        "inbox below sent": {"retention": {"sent": "7d", "inbox": "6d"}},
        "renewal of half the lease": {"relay": {"lease": "10s", "renewal": "5s"}},
        "broker without URL": {"routes": [{"broker": "audit"}]},
    }
    for title, document in refused.items():
        print(f"{title}:", raised(Settings.from_mapping, document))
    invalid = [(RetryPolicy, "max_attempts"), (Backoff, "factor"), (RelayOptions, "batch")]
    print("zero:", *(raised(kind, **{name: 0}) for kind, name in invalid))


def report_sources():
    Path("postroom.toml").write_text('grace = "1s"\n[relay]\nbatch = 7\noverlap = 3')
    Path("other.toml").write_text('grace = "2s"')
    environ = {"POSTROOM_RELAY__BATCH": "9", "POSTROOM_UNRELATED": "x"}
    report("file and variable", attributes(Settings.load(environ=environ).relay, "batch overlap"))
    other = Settings.load(environ={"POSTROOM_CONFIG": "other.toml"})
    report("POSTROOM_CONFIG", attributes(other, "grace relay.batch"))
    app = Postroom.from_url("sqlite:///shop.db", grace="3s")
    report("argument and file", attributes(app.settings, "grace relay.batch"))


def main():
    defaults = sections(Settings.load(environ={}))
    report_flags()
    report_written_file(defaults)
    for section, values in defaults.items():
        report(section, values)
    report("Route", attributes(Route(), ROUTE))
    (configured,) = Settings.from_mapping({"routes": [{}]}).routes
    print(
        "a route of the settings is the same:",
        attributes(configured, ROUTE) == attributes(Route(), ROUTE),
    )

    app = Postroom.from_url("sqlite:///shop.db", broker="memory:")
    report("consumer", attributes(app.consumer("billing"), CONSUMER))
    app.task(transaction=False, name="ship")(lambda: None)
    WebhookSender(app)
    for consumer in list(app.consumers)[1:]:
        report(f"consumer {consumer.name}", attributes(consumer, CONSUMER))
    for line in SIGNATURES.strip().splitlines():
        path, *names = line.split()
        parameters = inspect.signature(resolve_name(f"postroom{path}")).parameters
        report(path.partition(":")[2], {name: parameters[name].default for name in names})
    report_formats()
    report_sources()


main()
