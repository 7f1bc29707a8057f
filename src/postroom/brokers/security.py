"""Refuse broker options of which a weaker one would override a stronger one."""

from collections.abc import Iterable

_OFF = frozenset({"false", "no", "off", "0", "f", "n", "none", "cert_none"})
_HOST_CHECK = "ssl.endpoint.identification.algorithm"
_CERTIFICATE_CHECK = "enable.ssl.certificate.verification"
_RULES = (
    (("verify", "ssl_cert_reqs", _CERTIFICATE_CHECK), _OFF),
    (("verify", "ssl_check_hostname", _HOST_CHECK), _OFF),
    (("tls",), _OFF),
    (("ssl",), _OFF),
    (("tls_first",), _OFF),
    (("external",), _OFF),
    (("emulator",), frozenset({"true"})),
    (("security.protocol",), frozenset({"plaintext", "sasl_plaintext"})),
    (("sasl", "sasl.mechanism", "sasl.mechanisms"), frozenset({"plain"})),
)
"""The names under which one protection is set, and the values that turn it off."""


def check_security(options: Iterable[tuple[str, object]]) -> None:
    """Raise ValueError if an option turns off what an earlier one, which it overrides, turns on."""
    given = [(name, str(value).strip().lower()) for name, value in options if value is not None]
    for names, weak in _RULES:
        related = [(name, text) for name, text in given if name in names and text]
        strong = [name for name, text in related if text not in weak]
        if strong and related[-1][1] in weak:
            name, text = related[-1]
            raise ValueError(
                f"{name}={text} contradicts the more secure value of {strong[0]}: remove one"
            )
