"""Watch the commits that follow handlers: which inbox rows they add, and under which lanes."""

from collections import defaultdict
from contextlib import asynccontextmanager

from postroom.store import inbox_route
from tests.sweep.faults import process


class CommitRecorder:
    def __init__(self, database, journal, lanes):
        self._database = database
        self._journal = journal
        self._lanes = lanes
        self._uncommitted = defaultdict(dict)
        """By process, consumer and message id: the last successful run, its lane and its row."""
        self._marked = defaultdict(dict)
        self._owned = set()
        """The lanes and rows that the open transaction's process had at any of its statements."""
        database.on_statement = self._note_statement
        database.around_commit = self._observing_commit

    def expect(self, run, message):
        """Look for the inbox row of this successful run in its process's next commits."""
        route = inbox_route(run.consumer)
        rights = {self._lanes.lane_for(route, message), (route, message.id)}
        self._uncommitted[run.process][run.consumer, message.id] = run, rights

    def expect_again(self):
        """After a failover, a process may record a call again without repeating it."""
        for name, runs in self._marked.items():
            self._uncommitted[name] = runs | self._uncommitted[name]
        self._marked.clear()

    def note_skipped(self, pairs):
        """The calling process skips these ticks, so their next inbox rows record no call."""
        for runs in (self._uncommitted[process.get()], self._marked[process.get()]):
            for key, (run, _) in list(runs.items()):
                if (run.consumer, run.label) in pairs:
                    del runs[key]

    def _note_statement(self, is_first):
        if is_first:
            self._owned = set()
        if self._uncommitted.get(process.get()):
            self._owned |= self._lanes.owned() | self._lanes.held()

    @asynccontextmanager
    async def _observing_commit(self):
        await self._take_marked()  # by another process, or by an operator
        yield
        for run, rights in await self._take_marked():
            run.committed_without_lane = run.is_call and not rights & self._owned
            self._journal.commits.append((run.consumer, run.label))

    async def _take_marked(self):
        runs = self._uncommitted.get(process.get(), {})
        marked = [key for key in list(runs) if await self._database.has_inbox_row(*key)]
        self._marked[process.get()] |= {key: runs[key] for key in marked}
        return [runs.pop(key) for key in marked]
