"""Health: red with the reason while something does not work, and never green by mistake."""

import asyncio
import json
from collections.abc import Sequence
from datetime import timedelta

import pytest

from postroom import events
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.observe.health import Health, Report
from tests.support.probing import ask

SECONDS = timedelta(seconds=1)
MESSAGE = Message(type="t", payload=b"")
LIFE: Sequence[events.Event] = (
    events.RelayStarted(relay="r", routes=("mail", "audit")),
    events.ConsumerStarted(consumer="billing", topics=("t",)),
    events.Renewed(relay="r", remaining=15 * SECONDS),
    events.Turned(relay="r", loop="mail-0", within=40 * SECONDS),
    events.Reached(route="mail"),
    events.Reached(route="audit"),
    events.Subscribed(consumer="billing"),
)


class Watch:
    """A health whose clock stands still until it is told."""

    def __init__(self, *seen: events.Event) -> None:
        self.now = 0.0
        self.health = Health(elapsed=lambda: self.now)
        self.see(*seen)

    def see(self, *seen: events.Event) -> Report:
        """Take note of these, and return the report."""
        for event in seen:
            self.health(event)
        return self.health.report()

    def after(self, seconds: float, *seen: events.Event) -> Report:
        """Let time pass, then take note of these."""
        self.now += seconds
        return self.see(*seen)


def test_it_is_red_until_every_part_gave_a_sign_of_life() -> None:
    watch = Watch()
    told = [watch.health.report().reasons]

    for event in LIFE:
        assert not watch.health.report().ready
        told.append(watch.see(event).reasons)

    assert told[0] == ("no relay or consumer is running",)
    assert told[1] == (
        "relay r has no lease yet",
        "route mail has not reached its broker yet",
        "route audit has not reached its broker yet",
    )
    assert told[6] == ("consumer billing has not subscribed yet",)
    assert watch.health.report().ready


@pytest.mark.parametrize(
    ("trouble", "reason", "end"),
    [
        (
            events.Paused(route="audit", error="refused", delay=SECONDS),
            "route audit cannot use its broker: refused",
            events.Resumed(route="audit", after=SECONDS),
        ),
        (
            events.StoreLost(relay="r", error="read-only", delay=SECONDS),
            "relay r cannot use its database: read-only",
            events.StoreBack(relay="r"),
        ),
        (
            events.ConsumerPaused(consumer="billing", error="gone", delay=SECONDS, stored=True),
            "consumer billing cannot process its stored messages: gone",
            events.ConsumerResumed(consumer="billing", stored=True),
        ),
        (
            events.ConsumerPaused(consumer="billing", error="connection lost", delay=SECONDS),
            "consumer billing is paused: connection lost",
            events.Subscribed(consumer="billing"),
        ),
    ],
)
def test_an_outage_is_told_with_its_reason_until_it_is_over(
    trouble: events.Event, reason: str, end: events.Event
) -> None:
    """A new start would help nobody: the process is live all the time."""
    watch = Watch(*LIFE)

    during, later = watch.see(trouble), watch.see(end)

    assert (during.reasons, during.ready, during.live) == ((reason,), False, True)
    assert (later.ready, later.live) == (True, True)


def test_a_broker_stays_away_though_the_inbox_is_back() -> None:
    watch = Watch(*LIFE, events.ConsumerPaused(consumer="billing", error="no", delay=SECONDS))

    report = watch.see(events.ConsumerResumed(consumer="billing", stored=True))

    assert report.reasons == ("consumer billing is paused: no",)


def test_the_other_relay_of_a_process_does_not_make_one_well() -> None:
    watch = Watch(*LIFE, events.RelayStarted(relay="s", routes=()))
    watch.see(events.Renewed(relay="s", remaining=15 * SECONDS))
    watch.see(events.StoreLost(relay="r", error="away", delay=SECONDS))

    assert watch.see(events.StoreBack(relay="s")).reasons == (
        "relay r cannot use its database: away",
    )


def test_a_lease_that_is_not_renewed_is_doubted() -> None:
    watch = Watch(*LIFE)

    assert watch.after(14).ready
    doubted = watch.after(3)
    renewed = watch.see(events.Renewed(relay="r", remaining=15 * SECONDS))

    assert doubted.reasons == (
        "relay r last renewed its lease 17 s ago: other relays may take its lanes",
    )
    assert renewed.ready


def test_a_loop_that_hangs_is_told_and_in_the_end_only_a_new_start_helps() -> None:
    watch = Watch(*LIFE)
    renewed = events.Renewed(relay="r", remaining=15 * SECONDS)

    late, lost = watch.after(41, renewed), watch.after(100, renewed)
    back = watch.see(events.Turned(relay="r", loop="mail-0", within=40 * SECONDS))

    assert late.reasons == ("relay r hangs: its loop mail-0 last ran 41 s ago",)
    assert (late.live, lost.live) == (True, False)
    assert (back.ready, back.live) == (True, True)


@pytest.mark.parametrize(
    "end",
    [
        events.Committed(consumer="billing", message=MESSAGE, seconds=1),
        events.HandlerFailed(
            consumer="billing", message=MESSAGE, error="", attempt=1, delay=SECONDS
        ),
        events.RolledBack(consumer="billing", message=MESSAGE),
    ],
)
def test_a_handler_that_does_not_end_is_told(end: events.Event) -> None:
    watch = Watch(events.ConsumerStarted(consumer="billing", topics=("t",)))
    watch.see(events.Subscribed(consumer="billing"))
    watch.see(events.Handling(consumer="billing", message=MESSAGE, handler="pay"))

    assert watch.after(899, events.Handled(consumer="billing", message=MESSAGE)).ready
    hanging = watch.after(2)
    back = (events.ConsumerResumed(consumer="billing", stored=True),)
    ended = watch.see(end, events.Subscribed(consumer="billing"), *back)

    assert hanging.reasons == (
        (
            "consumer billing has a handler that does not finish: "
            f"pay began 901 s ago, on t {MESSAGE.id}"
        ),
    )
    assert ended.ready


def test_what_ends_by_an_error_is_not_live_until_another_stands_for_it() -> None:
    """A web application goes on when the relay in it has failed; somebody has to see it."""
    watch = Watch(*LIFE)

    failed = watch.see(events.RelayStopped(relay="r", error="tables missing"))
    again = watch.see(events.RelayStarted(relay="s", routes=("mail",)))

    assert failed.reasons == ("relay r has failed: tables missing",)
    assert not failed.live
    assert again.live
    assert "relay r" not in again.parts


def test_a_planned_end_is_no_failure_but_ready_goes_red_first() -> None:
    watch = Watch(*LIFE)

    told = watch.see(events.Stopping())
    ended = watch.see(events.RelayStopped(relay="r"), events.ConsumerStopped(consumer="billing"))

    assert (told.reasons, told.live) == (("the process was told to stop",), True)
    assert (ended.parts, ended.ready, ended.live) == ({}, False, True)


def test_no_reason_tells_a_password() -> None:
    watch = Watch(*LIFE)

    told = watch.see(events.Paused(route="mail", error="no amqp://ann:s3cr3t@h", delay=SECONDS))

    assert "s3cr3t" not in json.dumps(told.document())


# Over HTTP


async def test_probes_are_answered_with_the_whole_report() -> None:
    watch = Watch(*LIFE)

    async with watch.health.served("127.0.0.1:0") as url:
        well = await ask(url, "GET /ready HTTP/1.1\nHost: x\n\n")
        watch.see(events.Paused(route="mail", error="refused", delay=SECONDS))
        ready = await ask(url, "GET /ready?verbose HTTP/1.1\nHost: x\n\n")
        live = await ask(url, "GET /live HTTP/1.1\n\n")
        head = await ask(url, "HEAD /ready HTTP/1.1\n\n")

    assert (well[0], json.loads(well[2])["ready"]) == (200, True)
    assert (ready[0], live[0]) == (503, 200)
    assert json.loads(ready[2]) == {
        "ready": False,
        "live": True,
        "reasons": ["route mail cannot use its broker: refused"],
        "warnings": [],
        "parts": {
            "relay r": [],
            "route mail": ["cannot use its broker: refused"],
            "route audit": [],
            "consumer billing": [],
        },
    }
    assert ready[1]["Content-Type"] == "application/json"
    assert (head[0], head[2], head[1]["Content-Length"]) == (503, "", str(len(ready[2])))


@pytest.mark.parametrize(
    ("request_line", "status"),
    [("GET / HTTP/1.1", 404), ("POST /ready HTTP/1.1", 405), ("", 405), ("GET", 405)],
)
async def test_other_requests_are_refused(request_line: str, status: int) -> None:
    async with Health().served("127.0.0.1:0") as url:
        assert (await ask(url, f"{request_line}\n\n"))[0] == status


async def test_a_client_that_says_nothing_holds_nobody_up(monkeypatch) -> None:
    monkeypatch.setattr("postroom.observe.probe_server._TIMEOUT", 3600)
    async with Health().served("127.0.0.1:0") as url:
        port = int(url.rpartition(":")[2])
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        assert (await ask(url, "GET /live HTTP/1.1\n\n"))[0] == 200

    async with asyncio.timeout(60):
        assert await reader.read() == b""
    writer.close()


@pytest.mark.parametrize("address", ["8080", ":8080", "localhost", "localhost:http"])
async def test_an_address_that_is_none_is_refused(address: str) -> None:
    with pytest.raises(SettingsError, match="is not HOST:PORT, such as"):
        async with Health().served(address):
            pass


async def test_a_port_that_does_not_exist_is_refused() -> None:
    """Otherwise the system would truncate 99999 to 34463."""
    with pytest.raises(SettingsError, match="the highest port is 65535"):
        async with Health().served("127.0.0.1:99999"):
            pass


async def test_an_address_in_use_is_refused() -> None:
    async with Health().served("127.0.0.1:0") as url:
        with pytest.raises(SettingsError, match="cannot listen at"):
            async with Health().served(url.removeprefix("http://")):
                pass
