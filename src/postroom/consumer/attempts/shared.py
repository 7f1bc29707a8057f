"""What the deliveries and the stored messages of one running consumer share."""

from postroom.consumer.attempts.attempt import Attempts
from postroom.consumer.attempts.parts import AttemptParts
from postroom.consumer.options import ConsumerOptions


class SharedParts(AttemptParts):
    """The parts, and the attempts that are made with them."""

    def __init__(self, options: ConsumerOptions, driver: str, *, stepping: bool) -> None:
        super().__init__(options, driver, stepping=stepping)
        self.attempts = Attempts(self)
