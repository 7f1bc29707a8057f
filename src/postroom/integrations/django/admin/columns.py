"""The columns of the list and the fields of the detail page."""

from asgiref.sync import async_to_sync
from django.contrib.admin import display
from django.utils import formats, timezone
from django.utils.html import format_html
from django.utils.text import Truncator

from postroom._internal.printable import encodable
from postroom._internal.redact import redacted
from postroom.integrations.django.admin.text import place_of
from postroom.integrations.django.models import DeadLetter
from postroom.operations.decoded import PayloadDecoder
from postroom.operations.notices import first_line
from postroom.policies.route import type_title

_ERROR_CHARACTERS = 140
_ID_CHARACTERS = 12
_EMPTY = "-"


class Columns:
    """The display methods of `DeadLetterAdmin`. Django escapes what they return."""

    @display(description="id")
    def message_id(self, letter: DeadLetter) -> str:
        """Return the end of the id, because ids that were made together start alike."""
        whole = encodable(letter.dead.message.id)
        short = whole if len(whole) <= _ID_CHARACTERS else f"…{whole[-_ID_CHARACTERS:]}"
        return format_html('<span title="{}">{}</span>', whole, short)

    @display(description="type")
    def message_type(self, letter: DeadLetter) -> str:
        """Return the message's type."""
        return encodable(type_title(letter.dead.message.type))

    @display(description="key")
    def key(self, letter: DeadLetter) -> str:
        """Return the message's key."""
        return encodable(letter.dead.message.key or _EMPTY)

    @display(description="where")
    def place(self, letter: DeadLetter) -> str:
        """Return where it died."""
        return place_of(letter.dead.route)

    @display(description="error")
    def short_error(self, letter: DeadLetter) -> str:
        """Return the start of the error."""
        return Truncator(self.error(letter)).chars(_ERROR_CHARACTERS)

    @display(description="error")
    def error(self, letter: DeadLetter) -> str:
        """Return the error's first line."""
        return encodable(first_line(letter.dead.error)) or _EMPTY

    @display(description="traceback")
    def traceback(self, letter: DeadLetter) -> str:
        """Return the error's other lines."""
        return _preformatted(redacted((letter.dead.error or "").partition("\n")[2]))

    @display(description="died")
    def died(self, letter: DeadLetter) -> str:
        """Return the time in the project's time zone and format."""
        at = letter.dead.dead_at
        return _EMPTY if at is None else formats.localize(timezone.localtime(at))

    @display(description="attempts")
    def attempts(self, letter: DeadLetter) -> int:
        """Return how often it failed."""
        return letter.dead.attempts

    @display(description="kept in")
    def kept_in(self, letter: DeadLetter) -> str:
        """Return the database or the broker that has it."""
        broker = letter.dead.broker
        return f"database {letter.outbox}" if broker is None else f"broker {broker}"

    @display(description="parks its key")
    def parks(self, letter: DeadLetter) -> str:
        """Return whether later messages of its key wait for it."""
        entry = letter.dead.entry
        return "Yes, later messages of the key wait for it" if entry and entry.blocks else "No"

    @display(description="headers")
    def headers(self, letter: DeadLetter) -> str:
        """Return one line for each header."""
        headers = sorted(letter.dead.message.headers.items())
        return _preformatted("\n".join(f"{name}: {value}" for name, value in headers))

    @display(description="content type")
    def content_type(self, letter: DeadLetter) -> str:
        """Return the payload's content type."""
        return encodable(letter.dead.message.content_type)

    @display(description="payload")
    def payload(self, letter: DeadLetter) -> str:
        """Return indented JSON, the text, or base64."""
        payload = async_to_sync(PayloadDecoder().payload_of)(letter.dead.message)
        label = "Base64:\n" if payload.is_binary else ""
        return _preformatted(label + payload.readable())


def _preformatted(text: str) -> str:
    return format_html("<pre>{}</pre>", encodable(text)) if text else _EMPTY
