"""The errors of the JSON libraries."""

import msgspec

JSON_ERRORS = (msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError)
"""The exceptions raised for a value that cannot be encoded or bytes that cannot be decoded."""
