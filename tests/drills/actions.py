"""Steps that cause an incident, remove its cause, or wait for its effects."""

import asyncio
import re
import signal
from dataclasses import replace

import nats
import redis
from sqlalchemy import text

_WAL_SEGMENTS = 66
"""Of 16 MiB each, so just over 1 GiB."""


def put(*accounts, **options):
    return lambda system: system.put(*accounts, **options)


def command(arguments):
    return lambda system: system.run(arguments)


def refused(arguments, phrase):
    def check(system):
        assert phrase in system.run(arguments, exit_code=2)

    return check


def sql(statement):
    return lambda system: system.sql(statement)


def start(name, **options):
    return lambda system: system.start(name, **options)


def stop(name):
    return lambda system: system.stop(name)


def kill(name):
    return lambda system: system.stop(name, signal.SIGKILL)


def send(name, number):
    return lambda system: system.processes[name].send_signal(number)


def deploy(*names, **changes):
    return lambda system: system.deploy(*names, **changes)


def list_tenants(names):
    return lambda system: system.list_tenants(names)


def fault(name, account=""):
    """Make the handler fail in this way, for one account or for all."""
    return lambda system: (system.folder / f"{name}.fault").write_text(account)


def fix(system):
    for path in system.folder.glob("*.fault"):
        path.unlink()


def give_up(account, position):
    """Expect no effect of the account's order at this position."""
    return lambda system: system.expected[account].pop(position)


# Waits


def caught_up(system):
    system.wait_for_ledger()


def all_sent(system):
    system.until(lambda: '"unsent": 0' in system.run("status --json"), "the relay")


def metric(expression):
    return lambda system: system.until(lambda: system.prometheus.query(expression), expression)


def status_shows(pattern):
    return lambda system: system.until(lambda: re.search(pattern, system.status()), pattern)


def console_shows(pattern):
    def wait(system):
        system.until(lambda: re.search(pattern, system.overview(), re.IGNORECASE), pattern)

    return wait


def page_shows(name, path, pattern):
    return lambda system: system.until(lambda: re.search(pattern, system.get(name, path)), pattern)


def log_shows(name, pattern):
    def wait(system):
        log = system.folder / f"{name}.log"
        system.until(lambda: re.search(pattern, log.read_text()), pattern)

    return wait


def exits(name, exit_code):
    def wait(system):
        assert system.wait_for_exit(name) == exit_code

    return wait


def ticks(system):
    """Wait for two further ticks, and check that none has run twice."""
    count = len(system.sql("select id from ticks"))
    system.until(lambda: len(system.sql("select id from ticks")) >= count + 2, "two ticks")
    assert not system.sql("select id from ticks group by id having count(*) > 1")


# Databases


def stop_database(system):
    system.database_server.stop()


def start_database(system):
    system.database_server.start()


def begin_migration(system):
    connection = system.connect(connect_args={"application_name": "alembic"})
    system.callback(connection.invalidate)
    connection.execute(text("alter table ledger add column note text"))


def lock_inbox(system):
    connection = system.connect(connect_args={"application_name": "alembic"})
    system.callback(connection.invalidate)
    connection.execute(text("lock table postroom_inbox"))


def prepare_transaction(system):
    """Lock the ledger in a prepared transaction, while an older one is open and blocks nobody."""
    older = system.connect()
    system.callback(older.invalidate)
    older.execute(text("insert into ticks values ('')"))
    system.sql("begin; lock table ledger; prepare transaction 'payment'")


def set_read_only(value):
    def change(system):
        system.sql(f"alter system set default_transaction_read_only = {value}")
        system.sql("select pg_reload_conf()")

    return change


def fill_disk_of_ledger(system):
    system.sql(
        "create function no_space() returns trigger language plpgsql as "
        "$$ begin raise 'could not extend file' using errcode = 'disk_full'; end $$"
    )
    system.sql("create trigger no_space before insert on ledger execute function no_space()")


def set_sequence(value):
    return sql(f"select setval(pg_get_serial_sequence('postroom_outbox', 'seq'), {value})")


def detach_standby(system):
    """Make a standby that gets no later commit."""
    system.standby = system.new_postgresql()
    system.standby.follow(system.database_server)
    system.sql("select pg_promote()", system.standby.url)
    system.standby.stop()


def fail_over(system):
    """Kill the primary, and give its address to the standby."""
    system.database_server.kill()
    system.standby.port = system.database_server.port
    system.standby.start()


def write_a_gibibyte_of_log(system):
    for _ in range(_WAL_SEGMENTS):
        system.sql("insert into ticks values ('')")
        system.sql("select pg_switch_wal()")


# Brokers


def stop_broker(system):
    system.broker_server.stop()


def start_broker(system):
    system.broker_server.start()


def restart_relay_with(broker_options):
    def restart(system):
        setup = system.setup
        system.deploy("relay", broker_options=broker_options)
        system.setup = setup

    return restart


def delete_queue(system):
    system.vhost.api("DELETE", "/queues/{vhost}/postroom.billing")


def purge_queue(system):
    system.vhost.api("DELETE", "/queues/{vhost}/postroom.billing/contents")


def trim_stream(system):
    with redis.Redis.from_url(system.broker_url) as client:
        assert client.xtrim("postroom:order-placed", maxlen=0, approximate=False)


def limit_stream(max_messages):
    """Let NATS refuse messages beyond this number; -1 is no limit."""

    async def update(url):
        async with await nats.connect(url) as client:
            jetstream = client.jetstream()
            config = (await jetstream.stream_info("postroom")).config
            await jetstream.update_stream(replace(config, max_msgs=max_messages, discard="new"))

    return lambda system: asyncio.run(update(system.broker_url))
