"""What the test harness records, runs and warns of, and what the two checks of effects report.

docs/guides/testing.md: "`drain` also runs tasks, and the tasks that they defer;
`drain(scheduled=True)` includes the delayed ones."
docs/guides/testing.md: "`drain` starts neither failure hooks nor periodic tasks"
docs/guides/testing.md: "Asserts these puts, in this order, and no others."
docs/guides/testing.md: "The failed call and later calls with its key then wait for an explicit
`drain`."
docs/guides/testing.md: "`check_handler` delivers one event four times"
docs/guides/testing.md: "GET, HEAD and OPTIONS requests, and a test client's calls to your
application, are ignored."
docs/guides/testing.md: "In a test without the fixture, puts are checked but not written."

Expected output:

    PASSED test_the_fixture_writes_to_the_real_database
    PASSED test_it_has_deleted_its_messages
    PASSED test_without_it_puts_are_checked_but_not_written
    PASSED test_the_recording_fixtures
    at first: nothing AssertionError
    [OrderPlaced(order_id='1'), OrderPlaced(order_id='2')] True []
    assert_put, both: nothing
    assert_put, by class: nothing
    assert_put, reversed: AssertionError
    assert_put, one of two: AssertionError
    assert_put, three: AssertionError
    one of two: AssertionError AssertionError
    drain: 6 bill:1 bill:2 ship:1 ship:2 notify:1 notify:2
    calls: [{'order_id': '1'}, {'order_id': '2'}] [{'order_id': '1'}, {'order_id': '2'}] 8
    again: 0
    scheduled: 2 remind:1 remind:2
    cleared: []
    cancelled: nothing
    a failing task: LookupError ship:fails
    rows left: [0]
    eager: bill:4 ship:4 notify:4
    the commit raises: LookupError ship:fails
    only another key runs: notify:5
    drain retries: LookupError ship:fails
    joined: 3 ['6'] then []
    each harness has its own claims: [1, 0]
    each harness has its own claims: [1, 0]
    a put after the commit, reads=False: ['RuntimeWarning']
    a put after the commit, reads=True: []
    deliver: done duplicate stored
    check_handler, POST: AssertionError
    check_handler, POST with a key: nothing
    check_handler, PUT: nothing
    check_handler, GET: nothing
    check_handler, own commit: AssertionError
    allowed: nothing
    runs: 3
    effects: AssertionError
    POST inside: AssertionError
    POST in a hook: AssertionError
    POST afterwards: nothing
    GET: nothing
    only a read: nothing
    allowed: nothing
    recorded before the commit: 2, after a rollback: 1 MessageTooLarge
    unique puts after 0, 23.9 and 24.1 hours: [1, 0, 1]
"""

import asyncio
import warnings
from datetime import UTC, datetime, timedelta

import httpx
from shell import forked, raised, sql
from shop import OrderPlaced, app, billing, calls, engine, notify, place, remind, ship
from sqlalchemy import event, text
from sqlalchemy.orm import Session

from postroom import Limits
from postroom.codecs import encode
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver
from postroom.testing.dual_writes import DualWriteDetector
from postroom.testing.harness import Harness
from postroom.testing.recording import SyncRecordingOutbox

client = httpx.Client(transport=httpx.MockTransport(lambda _request: httpx.Response(200)))
URL = "https://pay.example.com/charges"


def taken():
    names = " ".join(calls)
    calls.clear()
    return names


def assertions():
    with Harness(app) as outbox:
        print("at first:", raised(outbox.assert_nothing_put), raised(outbox.one, OrderPlaced))
        place("1", "2")
        with Session(engine) as session:
            app.put(session, OrderPlaced("rolled back"))
            session.rollback()
        first, second = OrderPlaced("1"), OrderPlaced("2")
        print(outbox.events, outbox.of(OrderPlaced) == [first, second], outbox.of(ship))
        expectations = {
            "both": (first, second),
            "by class": (OrderPlaced, second),
            "reversed": (second, first),
            "one of two": (first,),
            "three": (first, second, second),
        }
        for title, expected in expectations.items():
            print(f"assert_put, {title}:", raised(outbox.assert_put, *expected))
        print("one of two:", raised(outbox.one, OrderPlaced), raised(outbox.assert_nothing_put))
        print("drain:", outbox.drain(), taken())
        print("calls:", outbox.of(ship), outbox.of(notify), len(outbox.messages))
        print("again:", outbox.drain())
        print("scheduled:", outbox.drain(scheduled=True), taken())
        outbox.clear()
        print("cleared:", outbox.events)
        with app.begin() as session:
            (call,) = remind.using(delay="1h").defer(session, "3")
        with app.begin() as session:
            app.cancel(session, call.id)
        print("cancelled:", raised(outbox.assert_nothing_put))
        with app.begin() as session:
            ship.defer(session, "fails")
        print("a failing task:", raised(outbox.drain), taken())
    print("rows left:", sql("shop.db", "select count(*) from postroom_outbox"))


def eager():
    def defer(task, order_id):
        with app.begin() as session:
            task.defer(session, order_id)

    with Harness(app, eager=True) as outbox:
        place("4")
        print("eager:", taken())
        print("the commit raises:", raised(defer, ship, "fails"), taken())
        defer(ship, "fails")
        defer(notify, "5")
        print("only another key runs:", taken())
        print("drain retries:", raised(outbox.drain), taken())


def joined():
    with Harness(app) as outbox, engine.connect() as connection:
        transaction = connection.begin()
        with outbox.joined(connection):
            place("6")
            count = outbox.drain()
            bills = connection.scalars(text("select id from bills where id = '6'")).all()
        transaction.rollback()
    print("joined:", count, bills, "then", sql("shop.db", "select id from bills where id = '6'"))
    taken()


def unique_and_late_puts():
    for _ in range(2):
        with Harness(app), app.begin() as session:
            counts = [len(app.put(session, OrderPlaced("7"), unique="7")) for _ in range(2)]
        print("each harness has its own claims:", counts)
    for reads in [False, True]:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            with Harness(app) as outbox:
                with Session(engine) as session:
                    session.execute(text("insert into bills values ('late')"))
                    session.commit()
                    app.put(session, OrderPlaced("late"))
                if reads:
                    outbox.assert_nothing_put()
        late = [one.category.__name__ for one in caught if "the put at" in str(one.message)]
        print(f"a put after the commit, {reads=}:", late)


def results():
    with Harness(app):
        order = encode(OrderPlaced("8"))
        print("deliver:", *asyncio.run(deliver(billing, order, order, OrderPlaced("fails"))))
    taken()


def repeated_effects():
    effects = {
        "POST": lambda _context: client.post(URL),
        "POST with a key": lambda context: client.post(
            URL, headers={"Idempotency-Key": context.idempotency_key("charge")}
        ),
        "PUT": lambda _context: client.put(URL),
        "GET": lambda _context: client.get(URL),
        "own commit": lambda context: context.connection.commit(),
    }
    charging, attempts = app.consumer("charging"), []

    @charging.on(OrderPlaced)
    def charge(order, context):
        attempts.append(order)
        effects[order.order_id](context)

    with Harness(app) as outbox:
        for name in effects:
            print(
                f"check_handler, {name}:", raised(outbox.check_handler, charging, OrderPlaced(name))
            )
        attempts.clear()
        post, get = OrderPlaced("POST"), OrderPlaced("GET")
        print("allowed:", raised(outbox.check_handler, charging, post, allow=["pay.example.com"]))
        print("runs:", len(attempts))
        print("effects:", raised(outbox.check_handler, charging, get, effects=attempts.__len__))


def dual_writes():
    def checkout(statement, method, when, allow=()):
        with DualWriteDetector(allow=allow):
            with Session(engine) as session:
                session.execute(text(statement))
                if when == "inside":
                    client.request(method, URL)
                if when == "in a hook":
                    event.listen(session, "after_commit", lambda _: client.request(method, URL))
                session.commit()
            if when == "afterwards":
                client.request(method, URL)

    write, read = "insert into bills values ('9')", "select 1"
    for when in ["inside", "in a hook", "afterwards"]:
        print(f"POST {when}:", raised(checkout, write, "POST", when))
    print("GET:", raised(checkout, write, "GET", "inside"))
    print("only a read:", raised(checkout, read, "POST", "inside"))
    print("allowed:", raised(checkout, write, "POST", "inside", ["pay.example.com"]))


def recording():
    clock = ManualClock(datetime(2030, 1, 1, tzinfo=UTC))
    outbox = SyncRecordingOutbox(clock=clock, limits=Limits(max_payload_bytes=50))
    outbox.put(OrderPlaced("1"))
    outbox.commit()
    outbox.put(OrderPlaced("2"))
    print("recorded before the commit:", len(outbox.events), end=", ")
    outbox.rollback()
    print("after a rollback:", len(outbox.events), raised(outbox.put, OrderPlaced("x" * 50)))
    counts = []
    for hours in [0, 23.9, 0.2]:
        clock.advance(timedelta(hours=hours))
        counts.append(len(outbox.put(OrderPlaced("3"), unique="3")))
        outbox.commit()
    print("unique puts after 0, 23.9 and 24.1 hours:", counts)


sql("shop.db", "create table bills (id)")
tests = forked("PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python -m pytest -q -rA shop_tests.py").stdout
for line in tests.splitlines():
    if line.startswith(("PASSED", "FAILED", "ERROR")):
        print(*line.replace("shop_tests.py::", "").split()[:2])
for part in [
    assertions,
    eager,
    joined,
    unique_and_late_puts,
    results,
    repeated_effects,
    dual_writes,
    recording,
]:
    part()
