"""Watch each message of a controlled replay until it has a result, without taking a write lock."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from postroom._internal import shell
from postroom.message import Entry, State
from postroom.operations.changes.refs import MessageRef, make_ref
from postroom.operations.changes.track import arrivals, unsent_rows
from postroom.operations.dead.sources import BrokerSource, message_of_row
from postroom.operations.selection import ALL, live_relays, scan_rows
from postroom.store import Query, Store, consumer_of, inbox_route, pauses_by_route, route_title
from postroom.store.waits import waits_without_failure


@dataclass(frozen=True, slots=True)
class ReplayResult:
    """What became of a replayed message."""

    kind: Literal["succeeded", "failed", "blocked"]
    """A blocked message waits for another message of its key, possibly for a long time."""
    reason: str = ""


_SUCCEEDED = ReplayResult("succeeded")
_UNFINISHED = (State.READY, State.HELD, State.WAITING)


@dataclass(frozen=True, slots=True)
class RowWatcher:
    """Watches rows, which are sent or deleted when they succeed."""

    store: Store
    route: str

    async def not_running(self) -> str | None:
        """Return why no process would take the messages, going by the heartbeats."""
        if self.route in await pauses_by_route(self.store):
            name = consumer_of(self.route)
            target = shell.quote(name) if name else f"--route {shell.quote(self.route)}"
            title = route_title(self.route)
            return f"an operator has paused {title} (`postroom resume {target}` ends that)"
        relays = (await self.store.quick_stats()).relays
        serving = live_relays(relays, self.route)
        if any(self.route not in one.paused_routes for one in serving):
            return None
        if (consumer := consumer_of(self.route)) is not None:
            return f"consumer {consumer} is {'paused by an outage' if serving else 'not running'}"
        if serving:
            return f"route {self.route} is paused by an outage of its broker"
        return f"no relay is running for route {self.route}"

    async def outcomes(self, refs: Sequence[MessageRef]) -> Mapping[MessageRef, ReplayResult]:
        """Return the results of those of these replayed messages that have one."""
        rows = await unsent_rows(self.store, self.route, [ref.id for ref in refs])
        return await self.judge({ref: rows.get(ref.id) for ref in refs})

    async def judge(
        self, rows: Mapping[MessageRef, Entry | None]
    ) -> dict[MessageRef, ReplayResult]:
        """Return the results that these rows show; None stands for a finished message."""
        held = {row.message.key for row in rows.values() if row and row.state is State.HELD}
        blocked = {key for key in held if key is not None and await self._is_blocked(key)}
        results = {ref: _outcome(row, blocked=ref.key in blocked) for ref, row in rows.items()}
        return {ref: result for ref, result in results.items() if result is not None}

    async def waiting_behind(self, refs: Sequence[MessageRef]) -> list[MessageRef]:
        """Return the untried messages that the success of these dead ones may unblock."""
        keys = {ref.key for ref in refs if ref.blocks or ref.version is not None} - {None}
        waiting = []
        for key in keys:
            query = Query(states=_UNFINISHED, route=self.route, key=key)
            async for row in scan_rows(self.store, query):
                untried = row.state is not State.WAITING and not row.attempts
                if untried or row.wait_reason == "version":
                    waiting.append(make_ref(refs[0].source, message_of_row(row)))
        return waiting

    async def _is_blocked(self, key: str) -> bool:
        """Return whether the key's head is parked or has failed; a slow head does not count."""
        query = Query(states=(State.WAITING, State.DEAD), route=self.route, key=key)
        heads = await self.store.find(query, limit=ALL)
        return any(head.blocks and not waits_without_failure(head) for head in heads)


def _outcome(row: Entry | None, *, blocked: bool) -> ReplayResult | None:
    if row is None:
        return _SUCCEEDED
    error = row.error or ""
    if waits_without_failure(row):
        return None
    if row.state is not State.DEAD and row.wait_reason == "version":
        return ReplayResult("blocked", error)
    if row.state in {State.DEAD, State.WAITING} or row.attempts:
        return ReplayResult("failed", error)
    if row.state is State.HELD and blocked:
        return ReplayResult("blocked", "is held behind a failed message of its key")
    return None


class LetterWatcher:
    """Watches a broker's dead letters, which are in their consumer's inbox when they succeed."""

    def __init__(self, source: BrokerSource, inbox: Store, positions: Sequence[int]) -> None:
        """Take the positions of all the group's dead letters before the replay."""
        self._source = source
        self._inbox = RowWatcher(inbox, inbox_route(source.consumer))
        self._untouched = set(positions)
        self._expected = len(positions)
        """How many dead letters the group has unless a new one has arrived."""

    async def not_running(self) -> str | None:
        """Check the group's consumers while messages wait: Redis may not count an idle one."""
        queues = await self._source.queues()
        is_subscribed = any(one.consumers for one in queues)
        if is_subscribed and self._inbox.route in await pauses_by_route(self._inbox.store):
            return await self._inbox.not_running()  # a paused consumer may stay subscribed
        waiting = {one.consumers for one in queues if one.ready}
        return f"consumer {self._source.consumer} is not running" if waiting == {0} else None

    async def outcomes(self, refs: Sequence[MessageRef]) -> Mapping[MessageRef, ReplayResult]:
        """Look in the dead letters, the queue and the inbox, which overrides the rest."""
        taken = self._untouched.intersection(one.position for one in refs)
        self._untouched -= taken
        self._expected -= len(taken)
        queues = await self._source.queues()
        found: dict[MessageRef, ReplayResult] = {}
        if any(one.delayed for one in queues) and not any(one.ready + one.out for one in queues):
            found = dict.fromkeys(
                refs, ReplayResult("failed", "it waits for a retry in the broker")
            )
        # Reading the dead letters is costly, so do it only when their number is unexpected.
        if sum(one.dead for one in queues) != self._expected:
            letters = await self._source.broker.dead_letters(self._source.group, limit=ALL)
            letters = await self._source.identified(letters)
            self._expected = len(letters)
            dead = {one.message.id: one for one in letters if one.position not in self._untouched}
            found |= {r: ReplayResult("failed", dead[r.id].reason) for r in refs if r.id in dead}
        rows, _ = await arrivals(self._inbox.store, self._source.consumer, [ref.id for ref in refs])
        return found | await self._inbox.judge(
            {ref: rows[ref.id] for ref in refs if ref.id in rows}
        )


Watcher = RowWatcher | LetterWatcher
