"""Access dead messages uniformly, whether they are database rows or a broker's dead letters."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from typing import Any, Protocol

from postroom.app import Postroom
from postroom.broker import Broker, DeadLetter, Keeper
from postroom.cli.confirmation import ALL, Act, in_turn
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import Selection, route_of
from postroom.cli.inboxes import require_inbox
from postroom.cli.output import entry_document, message_document, place_of, say
from postroom.cli.queues import title_of
from postroom.errors import BrokerError
from postroom.message import State, made_at
from postroom.store import Query, inbox_route


class Pile(Protocol):
    """One source of dead messages for the `dead` commands."""

    async def find(self, selection: Selection, *, limit: int) -> Sequence[dict[str, Any]]:
        """Return the matching messages as JSON documents, oldest first."""
        ...

    async def count(self, selection: Selection) -> int:
        """Return how many match."""
        ...

    async def older(self, selection: Selection, moment: datetime) -> int:
        """Return how many matching messages were created before `moment`."""
        ...

    async def replay(self, selection: Selection, *, limit: int, dry_run: bool) -> int:
        """Replay the matching messages; return how many."""
        ...

    async def discard(self, selection: Selection, *, limit: int, dry_run: bool) -> int:
        """Delete the matching messages; return how many."""
        ...


@dataclass(frozen=True, slots=True)
class DeadRows:
    """The dead rows in the database: those of the outbox and all inboxes, or of one consumer."""

    postroom: Postroom
    consumer: str | None = None

    async def find(self, selection: Selection, *, limit: int) -> Sequence[dict[str, Any]]:
        """Return the rows."""
        found = await self.postroom.desk.find(self._meant(selection), limit=limit)
        return [
            {"where": "inbox" if self.consumer else place_of(entry.route), **entry_document(entry)}
            for entry in found
        ]

    async def count(self, selection: Selection) -> int:
        """Count the rows with a dry-run discard, which reads no payloads."""
        return await self.discard(selection, limit=ALL, dry_run=True)

    async def older(self, selection: Selection, moment: datetime) -> int:
        """Count by the rows' creation time, without reading payloads.

        Returns 0 for a single consumer: it never handled its dead messages, so a replay cannot
        repeat an effect.
        """
        if self.consumer is not None:
            return 0
        query = replace(self._meant(selection), created_before=moment)
        return await self.postroom.desk.discard(query, limit=ALL, dry_run=True)

    async def replay(self, selection: Selection, *, limit: int, dry_run: bool) -> int:
        """Make the rows ready again."""
        query = self._meant(selection)
        return await self.postroom.desk.replay(query, limit=limit, dry_run=dry_run)

    async def discard(self, selection: Selection, *, limit: int, dry_run: bool) -> int:
        """Delete the rows."""
        query = self._meant(selection)
        return await self.postroom.desk.discard(query, limit=limit, dry_run=dry_run)

    def _meant(self, selection: Selection) -> Query:
        query = selection.query(State.DEAD)
        return query if self.consumer is None else replace(query, route=inbox_route(self.consumer))


@dataclass(slots=True)
class DeadLetters:
    """The dead letters of one consumer group in one broker."""

    broker: Keeper
    name: str
    """The broker's name in the settings."""
    group: str
    _letters: Sequence[DeadLetter] | None = field(default=None, init=False)
    """Read once per command: it is costly, and a change should apply to what was confirmed."""

    async def find(self, selection: Selection, *, limit: int) -> Sequence[dict[str, Any]]:
        """Return the dead letters."""
        letters = await self._matching(selection, limit)
        return [{"where": title_of(self.name), **_document(letter)} for letter in letters]

    async def count(self, selection: Selection) -> int:
        """Count the dead letters."""
        return len(await self._matching(selection, ALL))

    async def older(self, selection: Selection, moment: datetime) -> int:
        """Count by the creation time in the id or, failing that, the time of dead-lettering."""
        letters = await self._matching(selection, ALL)
        return sum((made_at(one.message.id) or one.died_at) < moment for one in letters)

    async def replay(self, selection: Selection, *, limit: int, dry_run: bool) -> int:
        """Put the dead letters at the end of the group's queue."""
        if dry_run:
            return len(await self._matching(selection, limit))
        done = 0
        # A broker skips letters that it cannot replay, and the caller treats 0 as the end.
        while done < limit and (letters := await self._matching(selection, limit - done)):
            done += await self.broker.replay_dead(
                self.group, self._pop(letters), limit=limit - done
            )
        return done

    async def discard(self, selection: Selection, *, limit: int, dry_run: bool) -> int:
        """Delete the dead letters."""
        letters = await self._matching(selection, limit)
        if dry_run or not letters:
            return len(letters)
        return await self.broker.discard_dead(self.group, self._pop(letters), limit=limit)

    async def _matching(self, selection: Selection, limit: int) -> list[DeadLetter]:
        if self._letters is None:
            self._letters = await self.broker.dead_letters(self.group, limit=ALL)
        return [letter for letter in self._letters if _matches(letter, selection)][:limit]

    def _pop(self, letters: Sequence[DeadLetter]) -> list[int]:
        """Drop these letters from the cache, and return their positions."""
        taken = set(map(id, letters))
        self._letters = [one for one in self._letters or () if id(one) not in taken]
        return [letter.position for letter in letters]


@dataclass(frozen=True, slots=True)
class Piles:
    """Several sources of dead messages, combined."""

    parts: Sequence[Pile]
    incomplete: bool = False
    """Whether a broker was unreachable."""
    unread: Sequence[str] = ()
    """Brokers whose driver cannot list dead letters."""

    async def find(self, selection: Selection, *, limit: int) -> Sequence[dict[str, Any]]:
        """Return the matching messages of all sources, oldest first."""
        found = [one for part in self.parts for one in await part.find(selection, limit=limit)]
        if len(self.parts) > 1:
            found.sort(key=lambda one: one["settled_at"])
        return found[:limit]

    async def count(self, selection: Selection) -> int:
        """Count the matching messages in all sources."""
        return sum([await part.count(selection) for part in self.parts])

    async def older(self, selection: Selection, moment: datetime) -> int:
        """Count the matching messages created before `moment` in all sources."""
        return sum([await part.older(selection, moment) for part in self.parts])

    def replay(self, selection: Selection) -> Act:
        """Return an action that replays from each source in turn."""
        return in_turn([partial(part.replay, selection) for part in self.parts])

    def discard(self, selection: Selection) -> Act:
        """Return an action that deletes from each source in turn."""
        return in_turn([partial(part.discard, selection) for part in self.parts])


async def piles_of(postroom: Postroom, group: str | None, selection: Selection) -> Piles:
    """Return the sources: all dead rows, or one consumer's dead rows and dead letters.

    The group `audit:billing` selects only the dead letters of `billing` in the broker `audit`.
    """
    if group is None:
        return Piles([DeadRows(postroom)])
    route_of(selection.route, group)
    named, _, consumer = group.rpartition(":")
    postroom.know([group, consumer])
    if named in postroom.brokers:
        found = await _kept({named: postroom.brokers[named]})
        rows: list[Pile] = []
    else:
        consumer, found = group, await _kept(postroom.brokers)
        rows = [DeadRows(postroom, consumer)]
    letters = [one for one in found.letters if one.group == consumer]
    if rows or not letters:
        # An unreachable broker may have this group.
        unsure = [consumer] if found.incomplete else []
        await require_inbox(postroom, consumer, [*unsure, *(one.group for one in found.letters)])
    if len(letters) > 1 and any(each.isdecimal() for each in selection.ids):
        places = " or --from ".join(f"{one.name}:{consumer}" for one in letters)
        raise CommandFailed(
            Exit.USAGE,
            f"several brokers know a group {consumer!r}, each with positions of its own",
            cure=f"name one of them: --from {places}",
        )
    unread = [one.name for one in postroom.brokers.values() if not isinstance(one, Keeper)]
    return Piles([*rows, *letters], found.incomplete, unread)


@dataclass(frozen=True, slots=True)
class _Kept:
    letters: Sequence[DeadLetters]
    """One source for each group in each broker."""
    incomplete: bool


async def _kept(brokers: Mapping[str, Broker]) -> _Kept:
    """List the groups of each broker; an unreachable one is skipped with a warning."""
    letters: list[DeadLetters] = []
    incomplete = False
    for name, broker in brokers.items():
        if not isinstance(broker, Keeper):
            say(f"note: dead letters in {broker.name} itself are seen with its own tools")
            continue
        try:
            groups = {queue.group for queue in await broker.queues() if queue.group}
        except BrokerError as error:
            say(f"warning: {title_of(name)} is away, what it keeps is left out: {error.reason}")
            incomplete = True
        else:
            letters += [DeadLetters(broker, name, group) for group in sorted(groups)]
    return _Kept(letters, incomplete)


def _matches(letter: DeadLetter, selection: Selection) -> bool:
    message = letter.message
    return (
        (not selection.ids or not {message.id, str(letter.position)}.isdisjoint(selection.ids))
        and selection.type in {None, message.type}
        and selection.key in {None, message.key}
        and (selection.since is None or letter.died_at >= selection.since)
    )


def _document(letter: DeadLetter) -> dict[str, Any]:
    return {
        **message_document(letter.message),
        "group": letter.group,
        "position": letter.position,
        "attempts": letter.attempts,
        "error": letter.reason,
        "settled_at": letter.died_at,
    }
