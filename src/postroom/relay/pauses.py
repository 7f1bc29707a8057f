"""Track an operator's pause of one route in this process."""

from collections.abc import Iterable

from postroom.events import OperatorPaused, OperatorResumed
from postroom.events.observers import Observers
from postroom.store.lane import Pause


class PauseState:
    """The pause of a route as it was last read; emits an event for each change."""

    def __init__(self, route: str, observers: Observers) -> None:
        self._route = route
        self._observers = observers
        self.current: Pause | None = None

    def update(self, pauses: Iterable[Pause]) -> bool:
        """Take all pauses of the database; return whether this route's has changed."""
        pause = next((pause for pause in pauses if pause.route == self._route), None)
        if pause == self.current:
            return False
        self.current = pause
        self._observers.emit(
            OperatorResumed(route=self._route)
            if pause is None
            else OperatorPaused(route=self._route, actor=pause.actor, reason=pause.reason)
        )
        return True
