"""A task's error rules and retry policy come before its consumer's, except for a pause.

docs/guides/tasks.md: "The rule of the nearest base class applies, so a `ConnectionError` is
retried, and a `KeyError` is a dead letter at once. The rules also apply to the exceptions in an
`ExceptionGroup`"
docs/guides/tasks.md: "An `"ignore"` rule does not apply inside a group"
docs/guides/tasks.md: "An exception that matches none of the task's rules follows the consumer's
rules. A consumer's `"pause"` rule also overrides the task's rule for `Exception`"
docs/guides/tasks.md: "`retry` | a `RetryPolicy`; by default the consumer's"

Expected output:

    retried: attempts [1, 2], dead
    dead at once: attempts [1], dead
    ignored: attempts [1], done
    retried in a group: attempts [1, 2], dead
    not ignored in a group: attempts [1], dead
    paused: attempts [1, 1], done
    ignored by the consumer: attempts [1], done
    own policy: attempts [1, 2, 3], dead
"""

import asyncio
from collections import defaultdict

from shell import eventually, sql

from postroom import Backoff, Postroom, RetryPolicy, Settings
from postroom.connections import sqlite3_transactions


class AlreadySent(Exception):
    pass


class GatewayDown(Exception):
    pass


app = Postroom(Settings(store="sqlite:///shop.db"))
begin = sqlite3_transactions("shop.db")
backoff = Backoff(initial="10ms")
retry = RetryPolicy(max_attempts=2, backoff=backoff)
errors = {GatewayDown: "pause", KeyError: "ignore"}
tasks = app.consumer("tasks", begin=begin, broker=None, retry=retry, errors=errors)
attempts = defaultdict(list)
SMS_ERRORS = {
    "retried": ConnectionError(),
    "dead at once": KeyError(),
    "ignored": AlreadySent(),
    "retried in a group": ExceptionGroup("sending", [ConnectionError()]),
    "not ignored in a group": ExceptionGroup("sending", [AlreadySent()]),
    "paused": GatewayDown(),
}
MAIL_ERRORS = {"ignored by the consumer": KeyError(), "own policy": ValueError()}


@app.task(transaction=False, errors={OSError: "retry", AlreadySent: "ignore", Exception: "dead"})
def send_sms(context, case: str):
    attempts[case].append(context.attempt)
    if case != "paused" or len(attempts[case]) == 1:
        raise SMS_ERRORS[case]


@app.task(errors={OSError: "dead"}, retry=RetryPolicy(max_attempts=3, backoff=backoff))
def send_mail(context, case: str):
    attempts[case].append(context.attempt)
    raise MAIL_ERRORS[case]


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for task, cases in [(send_sms, SMS_ERRORS), (send_mail, MAIL_ERRORS)]:
                for case in cases:
                    task.using(key=case).defer(connection, case)
        async with app.running_consumer(tasks):
            unfinished = "select id from postroom_outbox where state != 'dead'"
            await eventually(lambda: not sql("shop.db", unfinished))
    dead = sql("shop.db", "select key from postroom_outbox")
    for case in SMS_ERRORS | MAIL_ERRORS:
        print(f"{case}: attempts {attempts[case]}, {'dead' if case in dead else 'done'}")


asyncio.run(main())
