"""Redact secrets from URLs, errors and log lines."""

import re
from collections.abc import Iterable, Iterator

_USERINFO = re.compile(
    r"(?<=://)(?P<user>[^\s:/@'\"]*)"
    # Match to the end of the word. After a colon, also match spaces and quotes, up to the end of
    # the line or the next URL.
    # A URL that is already redacted ends there: an error may go on to name 'user'@'host'.
    r"(?P<rest>:\*\*\*(?=@[^\s@]*+(?:\s|$))|:[^\s'\"]*+(?:(?!://)[^\r\n])*(?=@)|[^\s'\"]*)@"
)
_FIELD = re.compile(
    # Scan each word only once: errors may quote very long ones.
    r"(?<![\w.-])(?!allow_?public_?key_?retrieval=)"
    r"(?=[\w.-]*?(?:pass|pwd|secret|token|key|sig|credential|jwt|jaas|bearer\.config))"
    # A quote before a letter is in the value, and so is a semicolon unless another field follows.
    r"[\w.-]++=(?P<value>(?:[^&;\s'\"]|['\"](?=\w)|;(?![\w.-]++=|\s|$))+)",
    re.IGNORECASE,
)
_QUOTED_PASSWORD = re.compile(r"password ?= ?(?P<value>'(?:\\.|[^'\\\n])*+')", re.IGNORECASE)
"""A password in libpq's keyword syntax."""
_ENCODED_USERINFO = re.compile(
    r"=\w++(?::|%3A)(?://|%2F%2F)(?P<value>[^&\s=]+)%40(?![^&\s=]*@)", re.IGNORECASE
)
"""The credentials of a percent-encoded URL that is the value of an option."""
_ODBC = re.compile(r"odbc_connect=(?P<value>[^&\s]+)", re.IGNORECASE)
"""SQLAlchemy's option for a percent-encoded connection string, which may have a password."""
_BARE_KEY = re.compile(r"(?<![\w+/])(?P<value>[A-Za-z0-9+/]{43}=)(?![\w=])")
"""An Azure access key, copied in place of its connection string."""
_SCHEME = (
    r"(?<![\w.-])(?:postg|mysql|maria|mssql|amq|redis|nats|kafka|servicebus|sqs|http)[\w+]{0,20}+"
)
_MANGLED = tuple(
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        # Something else in place of `://`.
        _SCHEME + r"(?!://[^/\s])[:;/\\]++ ?/*+[^\s:/@]*+:(?!//)(?P<value>\S{1,2000})@",
        # No `@`, so that the password is where a port belongs.
        _SCHEME + r"://?[\w.%-]*+:(?!(?:\d{1,5}|port)(?![\w%]))(?P<value>[^\s@'\"]++)(?!@)",
        # No scheme. The port or path tells it from a name such as `inbox:billing@acme`.
        r"(?<![^\s'\"=(])[:/]*+[\w.-]++:(?!//)(?P<value>\S{1,2000})@[\w.-]++(?::\d|/)",
    )
)
_BEARER = re.compile(
    r"\b(?:bearer|authorization\W{1,4}basic) (?P<value>[\w.~+/=-]{16,})", re.IGNORECASE
)
_SECRET_NAME = re.compile(r"[\w.-]*?(?:passw|pwd|secret|token|api.?key)", re.IGNORECASE)
_NEXT_URL = re.compile(r"(?=[,;](?:amqps?|nats|tls|kafka(?:\+ssl)?|rediss?)://)", re.IGNORECASE)
_ERROR_CLASS = re.compile(r"(?:\w+\.)*[A-Z]\w*: ")
_FRAME = re.compile(r'^  File "[^"\n]+", line \d+, in [\w<>]+$', re.MULTILINE)
_HIDDEN = "***"
_OF_USERS = ("postgresql://", "postgres://", "mysql://", "mariadb://", "amqp://", "amqps://")
"""Schemes in which a name without a colon is a user; in others it may be a token."""


def redacted(text: str) -> str:
    """Return the text with every password, token and key in its URLs hidden.

    Everything from the first colon to the last `@` counts as the password, because passwords often
    contain unescaped slashes, quotes and spaces. Hiding too much is safer than too little.

        >>> redacted("amqp://ann:s3/cret@host/vhost?heartbeat=5")
        'amqp://ann:***@host/vhost?heartbeat=5'
    """
    return _hide(text, [*_FIELD.finditer(text), *_BARE_KEY.finditer(text)])


def without_credentials(error: str) -> str:
    """Return an error text to store; unlike `redacted`, it keeps a `key=42` outside of a URL."""
    fields = (
        field
        for field in _FIELD.finditer(error)
        if error.endswith(("?", "&", ";"), 0, field.start()) or _SECRET_NAME.match(field[0])
    )
    return _hide(error, fields)


def error_outline(error: str) -> str:
    """Return only the class and the traceback's locations; the rest may quote a payload."""
    kind = match[0] if (match := _ERROR_CLASS.match(error)) else ""
    return "\n".join([f"{kind}(redacted)", *_FRAME.findall(error)]) if error else ""


def _hide(text: str, fields: Iterable[re.Match[str]]) -> str:
    # All patterns see the original text: hiding one secret may remove the start of another.
    spans = [
        match.span("value")
        for pattern in (_QUOTED_PASSWORD, _ENCODED_USERINFO, _ODBC, _BEARER, *_MANGLED)
        for match in pattern.finditer(text)
    ]
    spans += [field.span("value") for field in fields]
    visible, position = [], 0
    for start, end in sorted([*spans, *_userinfo_spans(text)]):
        if start > position:
            visible.append(text[position:start])
        position = max(position, end)
    return _HIDDEN.join([*visible, text[position:]])


def _userinfo_spans(text: str) -> Iterator[tuple[int, int]]:
    """Yield the span of each URL's password, or of a token in place of a user."""
    end = 0
    for url in _NEXT_URL.split(text):
        start, end = end, end + len(url)
        for match in _USERINFO.finditer(text, start, end) if "@" in url else ():
            user, rest = match["user"], match["rest"]
            is_path = not user and rest.startswith("/")  # sqlite:////srv/a@b.db
            is_user = not rest and text.endswith(_OF_USERS, 0, match.start())
            if not (is_path or is_user):
                named = user and rest.startswith(":")
                yield match.end("user") + 1 if named else match.start(), match.end("rest")
