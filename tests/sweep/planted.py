"""Bugs for the simulation to find: each disables one guard, by one replacement in the source.

`python -m tests.sweep.count_planted` plays them.
"""

import shutil
from pathlib import Path
from typing import NamedTuple

import postroom

SOURCE = Path(postroom.__file__).parent


class Bug(NamedTuple):
    file: str
    right: str
    wrong: str
    problem: str = ""
    """What the checker reports for `seed`."""
    seed: int = 1
    """Where the search starts, which saves time; another generator needs other seeds."""
    covered_by: str = ""
    """If no history finds it: the guard that makes up for it, or the test that does find it."""

    def planted_source(self):
        return (SOURCE / self.file).read_text().replace(self.right, self.wrong)

    def plant(self, folder):
        """Write the package with this bug into the folder."""
        unfinished_files = shutil.ignore_patterns("*.pyc.*")  # of other processes
        path = shutil.copytree(SOURCE, folder / "postroom", ignore=unfinished_files) / self.file
        path.write_text(self.planted_source())


BUGS = {
    "put-without-a-transaction": Bug(
        "outbox/connections.py",
        "self._check(connection)\n        return join(connection)",
        "return join(connection)",
        covered_by="tests/connections/test_joining.py",
    ),
    # The inbox row and the order of a key
    "no-inbox-row": Bug(
        "consumer/attempts/deduplication.py",
        "if not handlers.skips_inbox or handlers.uses_inbox(message):",
        "if False:",
        "repeated",
        seed=1,
    ),
    "delivery-passes-a-stored-message": Bug(
        "consumer/attempts/deduplication.py",
        "key = None if is_head else message.key",
        "key = None",
        "reordered",
        seed=11,
    ),
    "delivery-behind-a-stored-message-is-dropped": Bug(
        "consumer/attempts/deduplication.py",
        "await self._inbox.keep(joined, message)",
        "False",
        "reordered",
        seed=11,
    ),
    "batch-passes-a-stored-message": Bug(
        "consumer/attempts/deduplication.py",
        "in_turn=is_head",
        "in_turn=True",
        "reordered",
        seed=25,
    ),
    "handler-without-inbox-passes-a-stored-message": Bug(
        "consumer/attempts/deduplication.py",
        "unblocked(self._options.name, key)",
        "unblocked(self._options.name, None)",
        "reordered",
        seed=80,
    ),
    "batch-with-a-duplicate-counts-as-done": Bug(
        "consumer/attempts/batches.py",
        "reason = _NOT_ALL_NEW",
        "return Result.DONE",
        "lost",
        seed=25,
    ),
    "batch-reorders-a-key-across-handlers": Bug(
        "consumer/attempts/batches.py",
        "if item.message.key is not None:",
        "if False:",
        "reordered",
        seed=40,
    ),
    "batch-retry-reuses-changed-events": Bug(
        "consumer/attempts/batches.py", "if batch.tries > 1:", "if False:", "lost", seed=112
    ),
    "stale-version-is-applied": Bug(
        "consumer/attempts/deduplication.py",
        "return Result.STALE",
        "pass",
        "stale version",
        seed=14,
    ),
    "batch-skips-the-version-check": Bug(
        "consumer/attempts/batches.py",
        "not self._versions.applies_to(message)",
        "True",
        "stale version",
        seed=16,
    ),
    "own-commit-of-a-failed-handler-counts-as-done": Bug(
        "consumer/attempts/deduplication.py",
        "if guard is not None and guard.exposed:",
        "if False:",
        "lost",
        seed=7,
    ),
    # Handlers without a transaction
    "call-commits-without-its-lane": Bug(
        "consumer/attempts/calls.py",
        "run(owned) < len(lanes):",
        "run(owned) < len(lanes) and len(rows) > 1:",
        "committed without its lane",
        seed=46,
    ),
    "call-commits-after-a-failover": Bug(
        "consumer/attempts/calls.py",
        'if any(map(attrgetter("is_forgotten"), rows)):',
        "if False:",
        "never committed",
        seed=42,
    ),
    "shared-commit-ignores-its-lanes": Bug(
        "consumer/attempts/calls.py",
        "run(owned) < len(lanes):",
        "run(owned) < len(lanes) and len(rows) == 1:",
        "committed without its lane",
        seed=10,
    ),
    "failed-shared-commit-counts-as-done": Bug(
        "consumer/attempts/calls.py",
        "except Exception:\n            return False",
        "except Exception:\n            return True",
        "reordered",
        seed=33,
    ),
    "duplicate-is-called": Bug(
        "consumer/attempts/calls.py", "return checked", "pass", "called after its commit", seed=48
    ),
    "lookup-misses-a-duplicate": Bug(
        "consumer/attempts/calls.py",
        "not await self._options.store.count_marked(self._options.name, ids)",
        "True",
        covered_by="tests/consumer/test_calls.py",
    ),
    "failed-commit-repeats-the-call": Bug(
        "consumer/attempts/calls.py",
        "self._unrecorded[row.entry.seq, message.id] = puts",
        "pass",
        "called again",
        seed=127,
    ),
    "failed-call-counts-as-done": Bug(
        "consumer/attempts/calls.py",
        "if error is not None:",
        "if False:",
        "effect of a failed run",
        seed=13,
    ),
    "call-outlasts-its-lease": Bug(
        "consumer/attempts/calls.py",
        "if leased else math.inf",
        "if False else math.inf",
        "call outlasted its lease",
        seed=6,
    ),
    "key-continues-beside-a-timed-out-call": Bug(
        "consumer/attempts/calls.py",
        "problem, _THREAD_FIX))\n",
        "problem, _THREAD_FIX))\n                raise CallFailedError from state.error\n",
        "overlap",
        seed=28,
    ),
    "handed-over-row-is-not-extended": Bug(
        "consumer/stored/handovers.py",
        "await self._extend(rows) if rows else ()",
        "rows",
        "call cancelled",
        seed=6,
    ),
    "handed-over-call-commits-unchecked": Bug(
        "consumer/attempts/calls.py",
        "if not (handover and await transaction.joined.run(store.still_handed_over(handover))):",
        "if not handover:",
        "committed without its lane",
        seed=46,
    ),
    "long-call-keeps-its-lane": Bug(
        "consumer/stored/handovers.py",
        "if not self._running.are_recorded:",
        "if True:",
        "waited for a long call",
        seed=13,
    ),
    "running-row-is-retried": Bug(
        "stores/memory/store.py",
        "row.state is State.WAITING and running_in(row)",
        "False",
        covered_by="tests/stores/test_conformance.py",
    ),
    "cancellation-is-ignored": Bug(
        "consumer/attempts/cancellations.py",
        "self._stopper.cancel({name: self._actors[name] for name in due})",
        "pass",
        "not ended",
        seed=4,
    ),
    "cancellation-ends-only-one-attempt": Bug(
        "consumer/attempts/cancellations.py",
        "return None if actor is None else CancelledByRequest(message_id, actor)",
        "return None",
        "started although cancelled",
        seed=62,
    ),
    "time-limit-is-ignored": Bug(
        "consumer/attempts/stopping.py",
        "elif attempt.forced is None and self._seconds_left(attempt) < 0:",
        "elif False:",
        "not ended",
        seed=156,
    ),
    "hung-thread-keeps-running": Bug(
        "consumer/attempts/stopping.py",
        "elif not attempt.is_abandoned:",
        "elif False:",
        "not ended",
        seed=4,
    ),
    "abandoned-call-frees-its-key-early": Bug(
        "consumer/attempts/calls.py",
        "while not attempt.is_abandoned:",
        "while not attempt.forced:",
        "overlap",
        seed=4,
    ),
    "lease-ends-before-the-last-call": Bug(
        "consumer/stored/messages.py",
        "await self._worker.finish_calls()",
        "pass",
        "call cancelled",
        seed=42,
    ),
    # Pauses, expiry and the rate limit
    "no-check-before-the-handler": Bug(
        "consumer/attempts/admission.py",
        "if not self.is_open():",
        "if False:",
        "started after its expiry",
        seed=51,
    ),
    "batch-starts-in-a-pause": Bug(
        "consumer/attempts/batches.py",
        "batch.admission.start()",
        "pass",
        "started in a pause",
        seed=16,
    ),
    "call-starts-without-a-last-check": Bug(
        "consumer/attempts/calls.py",
        "attempt.admission.start()",
        "pass",
        "over the rate limit",
        seed=25,
    ),
    "stored-message-ignores-a-pause": Bug(
        "consumer/stored/worker.py",
        "database.pause.current is not None",
        "False",
        "started in a pause",
        seed=58,
    ),
    "subscription-ignores-a-pause": Bug(
        "consumer/receiving/subscription.py",
        "self._state.pause(None)",
        "pass",
        "received in a pause",
        seed=16,
    ),
    "expired-message-starts": Bug(
        "consumer/stored/worker.py",
        "expiry <= self.sweeper.now() - _EXPIRY_GRACE",
        "False",
        "started after its expiry",
        seed=72,
    ),
    "delayed-tokens-start-at-once": Bug(
        "consumer/attempts/admission.py",
        "self._limiter.count_start(self._acquired_at)",
        "True",
        "over the rate limit",
        seed=60,
    ),
    # Failures and crashes
    "outage-counts-as-an-attempt": Bug(
        "consumer/attempts/classification.py",
        "if outage_reason is not None:",
        "if False:",
        "attempt without a failure",
        seed=50,
    ),
    "error-before-the-handler-counts-as-an-attempt": Bug(
        "consumer/attempts/deduplication.py",
        "if self.marked or isinstance",
        "if True or isinstance",
        "false dead letter",
        seed=64,
    ),
    "dead-letter-does-not-park": Bug(
        "consumer/failures.py",
        "decide(attempt, reason, blocks=self.park)",
        "decide(attempt, reason, blocks=False)",
        "lost",
        seed=116,
    ),
    "error-quotes-a-secret": Bug(
        "consumer/failures.py",
        "if any(map(is_sensitive, messages)):",
        "if False:",
        "secret shown",
        seed=5,
    ),
    "redelivery-is-no-suspect": Bug(
        "consumer/receiving/delivery.py",
        "is_recovered=is_repeated",
        "is_recovered=False",
        "stuck",
        seed=26,
    ),
    "no-suspects-after-a-takeover": Bug(
        "consumer/stored/lanes.py", "seq <= takeover.last_seq", "False", "stuck", seed=24
    ),
    "batch-counts-no-starts": Bug(
        "consumer/attempts/batches.py",
        "run_batch(recovered, work,",
        "run_batch({}, work,",
        "stuck",
        seed=70,
    ),
    "suspects-take-no-turns": Bug(
        "consumer/attempts/crash_loops.py",
        "_turns.take(attempt, turn,",
        "_turns.take(attempt, Turn.SHARED,",
        "false dead letter",
        seed=182,
    ),
    "dead-task-has-no-hook": Bug(
        "consumer/stored/outcomes.py", "if self._has_hook(message):", "if False:", "lost", seed=52
    ),
    "call-is-replayed-after-its-hook": Bug(
        "operations/changes/guard.py", ", *hook_risks(refs)]", "]", "not refused", seed=18
    ),
    "hook-has-a-random-id": Bug(
        "consumer/failure_hooks.py",
        'str(uuid5(_HOOK_IDS, f"{call.id}/{number}"))',
        'Message(type="", payload=b"").id',
        "error",
        seed=36,
    ),
    "skipped-ticks-are-not-audited": Bug(
        "consumer/scheduler.py",
        "advance_schedule(changed, ticks, due.skipped)",
        "advance_schedule(changed, ticks, ())",
        "wrong ticks",
        seed=44,
    ),
    "stale-ticks-start": Bug(
        "consumer/stored/ticks.py",
        "if not policy.skips(tick):",
        "if True:",
        "stale tick",
        seed=44,
    ),
    "ticks-pile-up": Bug(
        "consumer/scheduler.py",
        "if any(due) and may_wait and",
        "if False and",
        "ticks pile up",
        seed=28,
    ),
    "failed-ticks-are-skipped": Bug(
        "consumer/stored/ticks.py",
        "if entry.attempts or has_started or is_replayed(entry.message):",
        "if False:",
        "wrong skip",
        seed=36,
    ),
    # Failovers
    "memory-survives-a-failover": Bug(
        "consumer/transactions/server_fence.py",
        "self.on_change()",
        "pass",
        "never committed",
        seed=21,
    ),
    "transactions-pass-to-another-server": Bug(
        "consumer/transactions/server_fence.py",
        "if not self._was_checked(connection, within=_TRUST_SECONDS):",
        "if False:",
        "never committed",
        seed=21,
    ),
    "transaction-ignores-the-failover-pause": Bug(
        "consumer/transactions/server_fence.py",
        'pause.cause == "failover"',
        "False",
        "stored in a pause",
        seed=75,
    ),
    "settle-trusts-a-lost-commit": Bug(
        "consumer/transactions/server_fence.py",
        "Settled(entry, HandledOn(self.server, has_inbox_row))",
        "sent(entry)",
        "lost",
        seed=27,
    ),
    "read-survives-a-failover": Bug(
        "consumer/stored/worker.py",
        "() if self._is_read_outdated else",
        "() if False else",
        "never committed",
        seed=21,
    ),
    # Stored messages
    "key-continues-after-a-failure": Bug(
        "consumer/stored/read_ahead.py",
        "isinstance(outcome, Retry) and outcome.blocks",
        "isinstance(outcome, Retry) and False",
        "reordered",
        seed=23,
    ),
    "key-continues-after-a-dead-letter": Bug(
        "consumer/stored/read_ahead.py",
        "return outcome is not EXPIRED",
        "return False",
        "reordered",
        seed=168,
    ),
    "read-passes-dropped-rows": Bug(
        "consumer/stored/read_ahead.py",
        "self._stopped.add(key)",
        "pass",
        "reordered",
        seed=33,
    ),
    "read-passes-an-unsettled-failure": Bug(
        "consumer/stored/read_ahead.py",
        "self.finished.items() if stops_key(outcome)",
        "self.finished.items() if False",
        covered_by="tests/consumer/test_read_ahead.py",
    ),
    "stored-key-runs-twice-at-once": Bug(
        "consumer/stored/read_ahead.py",
        "    if key in self.running:\n                    continue",
        "    if False:\n                    continue",
        "stuck",
        seed=6,
    ),
    "lane-moves-with-rows-in-memory": Bug(
        "consumer/stored/lanes.py",
        "if lane.number not in used}",
        "if True}",
        "called again",
        seed=5,
    ),
    "blocked-rows-are-not-held": Bug(
        "consumer/stored/worker.py",
        "_hold(read.lanes, blocked)",
        "_hold(read.lanes, ())",
        "not held",
        seed=1,
    ),
    "stored-message-runs-beside-its-delivery": Bug(
        "consumer/stored/worker.py",
        "if delivery_task is None or",
        "if True or",
        covered_by="the inbox row makes the second run a duplicate",
    ),
    "gap-is-skipped-at-once": Bug(
        "consumer/stored/gaps.py", "used >= patience", "True", "gap skipped early", seed=63
    ),
    "gap-is-never-skipped": Bug(
        "consumer/stored/gaps.py", "used >= patience", "False", "stuck", seed=6
    ),
    "gap-skips-a-stored-version": Bug(
        "consumer/stored/gaps.py", "await self._lowest(entry)", "entry", "lost", seed=6
    ),
    # Deliveries
    "acknowledge-in-an-outage": Bug(
        "consumer/receiving/delivery.py",
        "case Unavailable():\n                return outcome",
        "case Unavailable():\n                await self._acks.ack(delivery)\n"
        "                return Result.RETURNED",
        "acknowledged without a record",
        seed=2,
    ),
    "pause-returns-a-redelivery": Bug(
        "consumer/receiving/held.py",
        "count <= 1 if limit is None else count * 2 < limit",
        "True",
        "delivery spent on waiting",
        seed=79,
    ),
    "ignored-message-is-not-counted": Bug(
        "consumer/attempts/attempt.py",
        "if attempt.is_ignored and outcome is Result.DONE:",
        "if False:",
        "unreported",
        seed=37,
    ),
    "gap-is-no-problem": Bug(
        "operations/status/gaps.py",
        "_counts(status, is_certain=True)",
        "()",
        "unreported",
        seed=8,
    ),
    "lost-acknowledgement-keeps-the-subscription": Bug(
        "consumer/receiving/ack.py",
        "if isinstance(error, BrokerUnavailable):",
        "if False:",
        "stuck",
        seed=11,
    ),
    "divided-batch-is-acknowledged": Bug(
        "consumer/receiving/delivery.py",
        "if outcome is Result.DONE:",
        "if True:",
        "acknowledged without a record",
        seed=9,
    ),
    "copy-bypasses-its-stored-row": Bug(
        "consumer/receiving/delivery.py",
        "if self._is_copy(message):",
        "if False:",
        "retried early",
        seed=1,
    ),
    "failed-dead-lettering-is-not-retried": Bug(
        "consumer/receiving/delivery.py",
        "await self._acks.send(delivery, delivery.retry(delay, reason))",
        "pass",
        "stuck",
        seed=15,
    ),
    "store-first-acknowledges-in-an-outage": Bug(
        "consumer/receiving/delivery.py",
        "if outage(error) is not None:",
        "if False:",
        "false dead letter",
        seed=175,
    ),
    "delivered-key-runs-twice-at-once": Bug(
        "consumer/receiving/ordering.py",
        "if behind_running is None:",
        "if True:",
        "reordered",
        seed=9,
    ),
    "key-continues-after-a-requeue": Bug(
        "consumer/receiving/delivery.py",
        "return result not in (Result.FAILED, Result.RETURNED)",
        "return True",
        covered_by="tests/consumer/test_ordering.py",
    ),
    "new-subscription-ignores-running-handlers": Bug(
        "consumer/receiving/ordering.py",
        "for job in self._active.jobs:\n            # Still",
        "for job in ():\n            # Still",
        covered_by="tests/consumer/test_hung_handlers.py",
    ),
    "waiting-deliveries-are-stored-ahead-of-the-running-one": Bug(
        "consumer/receiving/held.py",
        "store_deliveries(rows, after=earlier)",
        "store_deliveries(rows, after=())",
        "reordered",
        seed=25,
    ),
    # The relay
    "relay-deletes-before-publishing": Bug(
        "relay/dispatcher.py", "if self.route.at_most_once:", "if True:", "lost", seed=7
    ),
    "relay-publishes-newest-first": Bug(
        "relay/dispatcher.py",
        "send(todo.send, batch.lanes)",
        "send(todo.send[::-1], batch.lanes)",
        "reordered",
        seed=7,
    ),
    "rows-pass-a-waiting-head": Bug(
        "relay/plan.py", "if entry.behind or (", "if False or (", "reordered", seed=7
    ),
    "rows-pass-a-suspect": Bug(
        "relay/plan.py", "stopped.add(message.key)", "pass", "reordered", seed=71
    ),
    "expired-message-is-published": Bug(
        "relay/plan.py", "message.expires_at <= now", "False", "published after its expiry", seed=15
    ),
    "key-continues-after-a-refusal": Bug(
        "relay/publisher.py",
        "if queue and head.seq in passed",
        "if queue and True",
        "reordered",
        seed=47,
    ),
    "key-is-published-without-waiting-for-confirms": Bug(
        "relay/publisher.py", "or self._carrier.stops_key:", "or True:", "reordered", seed=7
    ),
    "relay-publishes-without-its-lease": Bug(
        "relay/publisher.py",
        "timeout <= 0:\n            return []",
        "timeout <= 0:\n            ours, timeout = tuple(entries), 2",
        "published without a lease",
        seed=7,
    ),
    "unknown-outcome-counts-as-sent": Bug(
        "relay/results.py",
        "self._suspect(entry, error)",
        "settled.append(sent(entry))",
        "lost",
        seed=47,
    ),
    "unattempted-message-counts-as-sent": Bug(
        "relay/results.py",
        "case NotAttempted():\n                    pass",
        "case NotAttempted():\n                    settled.append(sent(entry))",
        "lost",
        seed=170,
    ),
    "refused-message-does-not-park": Bug(
        "relay/results.py",
        '  blocks=self._route.on_dead == "park",',
        "  blocks=False,",
        "reordered",
        seed=47,
    ),
    "suspect-is-never-published-alone": Bug(
        "relay/results.py", "if record.unknown >= self._after", "if False", "stuck", seed=16
    ),
    "rounds-share-a-lane": Bug(
        "relay/in_flight.py",
        "if lane.number not in self._lanes]",
        "if True]",
        "published again",
        seed=5,
    ),
    "failed-settle-publishes-again": Bug(
        "relay/dispatcher.py",
        "self._unsettled.append(_Unsettled(batch, rest))",
        "pass",
        "published again",
        seed=40,
    ),
    "second-settle-undoes-a-replay": Bug(
        "relay/route_worker.py",
        "isinstance(outcome, Dead) and outcome.blocks",
        "False",
        "replay undone",
        seed=3,
    ),
    "relay-ignores-a-pause": Bug(
        "relay/leases.py", "or self.is_paused(route):", "or False:", "published in a pause", seed=4
    ),
    "busy-lane-is-handed-over": Bug("relay/leases.py", "busy=busy,", "busy=(),", "overlap", seed=4),
    "busy-lane-is-given-up-at-a-stop": Bug(
        "relay/leases.py",
        "values() if lane not in self._busy)",
        "values())",
        "published without a lease",
        seed=16,
    ),
    "lease-counts-from-the-reply": Bug(
        "relay/leases.py",
        "self._valid_until = sent_at +",
        "self._valid_until = self._clock.elapsed() +",
        "call outlasted its lease",
        seed=44,
    ),
    "lane-is-used-after-a-failed-renewal": Bug(
        "relay/leases.py",
        "self._unconfirmed |= set(self._lanes.values()).difference(busy)",
        "pass",
        "published without a lease",
        seed=29,
    ),
    "sensitive-row-is-kept": Bug(
        "relay/route_worker.py", "if keep and any(", "if False and any(", "secret shown", seed=5
    ),
    # Replays and repairs
    "replay-ignores-a-prune": Bug(
        "operations/changes/guard.py", "if cutoff <= assumed:", "if True:", "not refused", seed=159
    ),
    "old-dead-letter-is-replayed": Bug(
        "operations/changes/guard.py", "if not old:", "if True:", "not refused", seed=152
    ),
    "old-sent-message-is-replayed": Bug(
        "operations/changes/guard.py",
        "    postroom = sources.postroom\n    window = await duplicate_window(sources)",
        '    postroom = sources.postroom\n    window = DuplicateWindow(NEVER, "")',
        "repeated",
        seed=148,
    ),
    "resent-message-is-replayed-after-a-prune": Bug(
        "operations/changes/guard.py",
        "if due_before == NEVER:",
        "if True:",
        "repeated",
        seed=74,
    ),
    "inbox-is-pruned-before-sent-rows": Bug(
        "operations/changes/guard.py", "inbox >= sent", "True", "not refused", seed=19
    ),
    "whole-history-is-replayed": Bug(
        "operations/changes/guard.py", "selection.since is None", "False", "not refused", seed=152
    ),
    "all-waiting-messages-are-discarded": Bug(
        "operations/changes/guard.py", "not any(filters)", "False", "not refused", seed=19
    ),
    "replay-does-not-warn": Bug(
        "operations/changes/guard.py",
        "if ref.key is not None and not ref.blocks]",
        "if False and not ref.blocks]",
        "no warning",
        seed=41,
    ),
    "repair-skips-a-message": Bug(
        "operations/reconcile/repair.py",
        "with_lanes(consumer, rows), actor",
        "with_lanes(consumer, rows[1:]), actor",
        "reordered",
        seed=38,
    ),
    "repair-does-not-warn": Bug(
        "operations/reconcile/repair.py", '"out_of_order"', '"skipped"', "reordered", seed=49
    ),
    # Stores
    "settle-ignores-the-epoch": Bug(
        "stores/memory/tables.py",
        "row.owner is not None and row.epoch == lane.epoch",
        "True",
        "committed without its lane",
        seed=6,
    ),
    "duplicate-does-not-lock-its-call": Bug(
        "stores/memory/changes.py",
        "self.tables.locked |= changed.keys()",
        "pass",
        "edit not seen",
        seed=6,
    ),
    "debounced-call-is-not-repeated-after-a-failover": Bug(
        "consumer/stored/debounces.py", "self._failovers += 1", "pass", "edit not seen", seed=5
    ),
    "failed-call-covers-its-duplicates": Bug(
        "consumer/stored/debounces.py",
        "if outcome is Result.DONE and has_run and not row.is_forgotten:",
        "if True:",
        "edit not seen",
        seed=6,
    ),
    "claim-survives-a-rollback": Bug(
        "stores/memory/changes.py",
        "self.claims[digest] = (None, now + window)",
        "self.tables.claims[digest] = self.claims[digest] = (None, now + window)",
        "suppressed",
        seed=5,
    ),
}
