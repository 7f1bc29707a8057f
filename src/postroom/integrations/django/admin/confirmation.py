"""The change that a confirmation page carries to the view that applies it."""

from dataclasses import astuple, dataclass
from typing import Self

from django.core import signing

from postroom.errors import InvalidOperation
from postroom.integrations.django.admin.queries import Action


@dataclass(frozen=True, slots=True)
class Confirmation:
    """It is signed, because permissions are checked against `action` but `token` is applied."""

    action: Action
    outbox: str
    token: str

    def signed(self, actor: str) -> str:
        """Return the value of the form's field."""
        return _signer(actor).sign_object(astuple(self))

    @classmethod
    def verified(cls, text: str, actor: str) -> Self:
        """Parse the form's field; raises InvalidOperation unless it was signed for this actor."""
        try:
            return cls(*_signer(actor).unsign_object(text))
        except signing.BadSignature:
            raise InvalidOperation(
                "the confirmation is not valid", fix="select the dead letters again"
            ) from None


def _signer(actor: str) -> signing.Signer:
    return signing.Signer(salt=f"postroom.admin.confirmation:{actor}")
