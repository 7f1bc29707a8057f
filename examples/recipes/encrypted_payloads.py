"""Encrypt payloads with AES-GCM, under named keys that can be rotated.

Copy this file into your project. Postroom's guide "Recipes" describes its use and its limits.
"""

import os
from collections.abc import Mapping

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from postroom import Codec, Message
from postroom.errors import Undecodable

HEADER = "encryption-key"
_NONCE_BYTES = 12


# Not an `UnknownType`, because a consumer that ignores unknown types would drop the message.
class UnknownKey(Undecodable):
    """This process lacks the key that the message names."""


class NotAuthentic(Undecodable):
    """The payload is not encrypted, or not with the named key, or has been changed."""


def encrypted(keys: Mapping[str, bytes], *, current: str, accept_plain: bool = False) -> Codec:
    """Return a codec that encrypts with the key `current`, and decrypts with any of `keys`.

    A key is 32 random bytes. With `accept_plain`, the codec also reads unencrypted JSON.
    """
    if current not in keys:
        raise ValueError(f"the current key {current!r} is not among the keys")
    ciphers = {name: AESGCM(key) for name, key in keys.items()}

    def encode(event: object, message: Message) -> bytes:
        plaintext = msgspec.json.encode(event)
        nonce = os.urandom(_NONCE_BYTES)
        # The type is authenticated too, so that a payload cannot be passed off as another event.
        ciphertext = ciphers[current].encrypt(nonce, plaintext, message.type.encode())
        message.headers[HEADER] = current
        return nonce + ciphertext

    def decode(message: Message) -> bytes:
        key_name = message.headers.get(HEADER)
        if key_name is None and accept_plain:
            return message.payload
        if key_name is None:
            raise NotAuthentic("the message is not encrypted; to read it, set accept_plain")
        if key_name not in ciphers:
            raise UnknownKey(f"the key {key_name!r} is unknown; add it to the codec's keys")
        nonce = message.payload[:_NONCE_BYTES]
        ciphertext = message.payload[_NONCE_BYTES:]
        try:
            return ciphers[key_name].decrypt(nonce, ciphertext, message.type.encode())
        except (InvalidTag, ValueError) as error:  # ValueError: the nonce is truncated
            raise NotAuthentic(f"the key {key_name!r} does not decrypt the payload") from error

    return Codec(content_type="application/octet-stream", encode=encode, decode=decode)
