"""200 renames and merges under traffic, with random delays, kills and lost connections.

The move runs in a process of its own, and is run again until it succeeds. A seed fixes the choices
of a case, but not their timing. Kafka's clients connect to the address that the broker names, so
there a freeze beyond the session timeout takes the place of a lost connection.
"""

import asyncio
import os
import random
import signal
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from postroom.app.wiring import resources_of
from postroom.operations import Operations
from postroom.operations.changes.drain import group_queues
from tests.operations.moving.shop import ACTOR, Shop, run_old, shorten_count_lag
from tests.support.link import Link
from tests.support.processes import PRELOADED, processes
from tests.support.waiting import until
from tests.system.matrix.site import pairs

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600)]

SEEDS = {
    "postgresql-rabbitmq": 56,
    "sqlite-embedded": 28,
    "postgresql-kafka": 28,
    "mysql-nats": 28,
    "mariadb-redis": 28,
    "sqlite-servicebus": 16,
    "sqlite-sns": 16,
}
CASES = [
    pytest.param(*pair.values, seed, id=f"{pair.id}-{seed}", marks=[*pair.marks, tier])
    for number, pair in enumerate(pairs(*SEEDS))
    for seed in range(SEEDS[pair.id])
    # `make soak` has a rename or a merge for each broker.
    for tier in [pytest.mark.every_partner if seed == number % 2 else pytest.mark.matrix]
]
BROKERS = ("rabbitmq", "kafka", "nats", "redis", "servicebus", "sqs")
RABBITMQ_OPTIONS = ("", "", "?partitions=3", "?queue_type=classic", "?declare=true")
NEW = {"invoicing": "placed paid"}
RUNS_WITH_FAULTS, RUNS = 3, 10


@pytest.fixture(autouse=True, scope="module")
def preload():
    """Save seconds of imports for each run, unless the fork server has started already."""
    drivers = ["stores.postgresql", "stores.mysql", *(f"brokers.{name}" for name in BROKERS)]
    modules = [f"postroom.{name}" for name in (*drivers, "operations.changes.move")]
    processes.set_forkserver_preload([*PRELOADED, __name__, *modules])


def move_in_process(urls, started):
    async def move():
        shop = Shop(*urls)
        async with shop.deployed(**NEW) as app:
            started.set()
            await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)

    shorten_count_lag(pytest.MonkeyPatch())
    asyncio.run(move())


def delay_some(longest, _data):
    if random.random() < 0.02:  # noqa: S311
        time.sleep(random.uniform(0, longest))  # noqa: S311


async def inject(fault, process, links):
    if fault == "kill":
        process.kill()
    elif fault == "freeze":
        with suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGSTOP)
            await asyncio.sleep(3)
            os.kill(process.pid, signal.SIGCONT)
    for link in links if fault in {"reset", "lose"} else ():
        getattr(link, fault)()


async def move_with_faults(shop, choices):
    """Return the faults that were injected while a move ran."""
    injected = Counter()
    with ExitStack() as stack:
        urls, links = [shop.store_url, shop.broker_url], []
        for index, url in enumerate(urls):
            if "127.0.0.1" in url and not url.startswith("kafka"):
                links.append(link := stack.enter_context(Link(url)))
                urls[index] = link.url
                delay = partial(delay_some, choices.choice([0.01, 0.1, 0.3]))
                link.before_request = link.before_reply = delay
        for run in range(RUNS):
            started = processes.Event()
            arguments = (*urls, shop.prefix, shop.suffix), started
            process = processes.Process(target=move_in_process, args=arguments)
            process.start()
            stack.callback(process.kill)
            await until(lambda s=started, p=process: s.is_set() or not p.is_alive())
            if run < RUNS_WITH_FAULTS:
                await asyncio.to_thread(process.join, choices.uniform(0, 2.5 * (run + 1)))
                fault = choices.choice(
                    ["kill", "kill", "freeze", *(["reset", "lose"] * len(links))]
                )
                if process.is_alive():
                    injected[fault] += 1
                    await inject(fault, process, links)
                if fault == "lose":  # the next run starts before the servers notice
                    asyncio.get_running_loop().call_later(4, lambda: [x.notice() for x in links])
            await asyncio.to_thread(process.join, 240)
            if process.exitcode == 0:
                return injected
            await asyncio.sleep(0.5 * run)
    raise AssertionError(f"the move did not succeed in {RUNS} runs, after {injected}")


@pytest.mark.parametrize(("shop", "seed"), CASES, indirect=["shop"])
async def test_a_rename_or_merge_loses_and_repeats_nothing(shop, seed, record_property):
    choices = random.Random(f"{shop.broker_url.partition(':')[0]}-{seed}")  # noqa: S311
    if shop.broker_url.startswith("amqp"):
        shop.broker_url += choices.choice(RABBITMQ_OPTIONS)
    old = {"billing": "paid", "invoicing": "placed"} if seed % 2 else {"billing": "placed paid"}
    is_slow = shop.broker_url.startswith(("sqs", "servicebus"))
    await run_old(shop, **old)
    async with shop.deployed(**old) as app:
        for _ in range(choices.randrange(10 if is_slow else 150)):
            shop.put(app, choices.choice(["placed", "paid"]), padding="x" * choices.randrange(9000))
        await shop.publish(app)
    shop.interval = 3 if is_slow else 0.2  # there, a drain needs a count of 0 between two rounds

    async with shop.traffic("placed paid"):
        record_property("faults", dict(await move_with_faults(shop, choices)))

    async with shop.deployed(**NEW) as app:
        assert await app.store.pauses() == []
        await shop.finish(app, "placed paid")
        if app.broker.features.count_lag:
            await Operations(app).retire("billing").apply(actor=ACTOR)
        resources_of(app).know([shop.name("billing")])
        assert await group_queues(app.broker, shop.name("billing")) == []
        assert await shop.stored(app, "billing") == []
