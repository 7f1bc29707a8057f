"""Write the inbox row and run the handler in one transaction from the user's `begin`."""

from postroom.consumer.applying.applying import Applied, Applying, NotBegunError
from postroom.consumer.applying.calls import AtFault, Call

__all__ = ["Applied", "Applying", "AtFault", "Call", "NotBegunError"]
