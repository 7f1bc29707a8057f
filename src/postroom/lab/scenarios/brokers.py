"""Scenarios with a locked, missing, slow, hung or saturated broker."""

from postroom.lab import inspection
from postroom.lab.brokers.base import EMBEDDED_FILE, StandIn
from postroom.lab.faults import broker_outages
from postroom.lab.harness import Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios

SCENARIOS = Scenarios()


@SCENARIOS.add("broker-locked", needs_broker=EMBEDDED_FILE)
async def broker_locked(harness: Harness) -> None:
    """The broker's file is locked for several seconds under load."""
    relay = harness.start("relay")
    harness.start_consumers()
    services = [harness.start("orders", per_second=40) for _ in range(2)]
    await harness.wait_for_effects(10)
    locker = await harness.lock("broker")
    await harness.wait_until("the relay pauses", lambda: bool(relay.logged("Paused")), 20)
    await harness.stop(*services)
    locker.kill()
    await harness.wait_exited(locker)
    harness.timeline.end("broker", "fault")
    harness.start_recovery()
    await harness.wait_until("the relay resumes", lambda: bool(relay.logged("Resumed")))
    _check_outbox_attempts(harness)


@SCENARIOS.add("broker-missing", needs_broker=EMBEDDED_FILE)
async def broker_missing(harness: Harness) -> None:
    """The broker's file is missing when the relay and consumers start."""
    processes = [harness.start("relay"), *harness.start_consumers()]
    service = harness.start("orders", orders=30)
    await harness.wait_exited(service)
    await harness.drain()
    await harness.stop(*processes)
    folder = harness.env.broker_file.parent
    away = folder.rename(folder.with_name("broker-away"))
    harness.timeline.begin("broker", "fault", "missing")
    for process in processes:
        process.start()
    service.start()
    await harness.wait_exited(service)
    await harness.wait_until(
        "the relay pauses", lambda: bool(processes[0].logged_since_start("Paused"))
    )
    harness.check("messages wait in the outbox", harness.states()["ready"] > 0)
    away.rename(folder)
    harness.timeline.end("broker", "fault")
    harness.start_recovery()
    await harness.wait_until(
        "the relay resumes", lambda: bool(processes[0].logged_since_start("Resumed"))
    )
    _check_outbox_attempts(harness)


@SCENARIOS.add("broker-hung")
async def broker_hung(harness: Harness) -> None:
    """The broker slows down, then accepts messages without confirming them."""
    relay = harness.start("relay")
    harness.start_consumers()
    services = [harness.start("orders", per_second=40) for _ in range(2)]
    await harness.wait_for_effects(10)
    harness.set_broker_faults("slow", delay=0.5)
    await harness.wait_for_effects(10)
    harness.set_broker_faults("hung", hang=True)
    await harness.wait_until("the relay pauses", lambda: bool(relay.logged("Paused")))
    await harness.stop(*services)
    harness.set_broker_faults()
    harness.start_recovery()
    await harness.wait_until("the relay resumes", lambda: bool(relay.logged("Resumed")))
    _check_outbox_attempts(harness)


@SCENARIOS.add("peak-day", customers=80)
async def peak_day(harness: Harness) -> None:
    """Orders arrive faster than the broker accepts them, and publishes time out."""
    # A busy machine commits orders more slowly than even the saturated broker accepts them, so
    # the first timeout comes from a backlog.
    await harness.wait_exited(harness.start("orders", orders=100, per_second=300))
    with broker_outages.throttled_path(harness) as path:
        path.saturate()
        relays = [harness.start("relay", broker_url=path.url) for _ in range(2)]
        harness.start_consumers()
        services = [harness.start("orders", per_second=100) for _ in range(3)]

        def out_of_time(relay: Process) -> bool:
            # The Service Bus and SQS drivers leave a batch unsent if it would time out.
            calls = relay.logged("Published") if isinstance(harness.env.broker, StandIn) else ()
            return bool(relay.logged("Paused")) or any(not call["confirmed"] for call in calls)

        await harness.wait_until("a publish times out", lambda: any(map(out_of_time, relays)))
        await harness.wait_for_orders(100)
        await harness.stop(*services)
        path.relieve()
        harness.start_recovery()
        _check_outbox_attempts(harness)
        await harness.drain()
        await harness.stop(*relays)


def _check_outbox_attempts(harness: Harness) -> None:
    harness.check("no attempt was counted", inspection.attempts(harness.env) == 0)
    harness.check("no message became a dead letter", harness.states()["dead"] == 0)
