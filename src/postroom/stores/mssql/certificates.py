"""Make pymssql verify the server's certificate.

pymssql has no argument for that. FreeTDS, which it contains, verifies if its configuration has a
`ca file`. So while a login runs, `FREETDSCONF` names a temporary file with a section for the host.

The user's own `ca file` may be in `$FREETDSCONF`, `~/.freetds.conf`, `/etc/freetds/freetds.conf` or
`/etc/freetds.conf`. If the server redirects a login to another node, pymssql expects a certificate
for the URL's host there too. All this also applies to the pymssql engine of `from_url`; pyodbc
leaves certificates and redirects to its ODBC driver.
"""

import os
import re
import shutil
import ssl
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from postroom.connections.failures import mssql_errors
from postroom.errors import StoreError
from postroom.stores.mssql.url import Url

_VARIABLE = "FREETDSCONF"
_CA_FILE = "ca file"
_FILE, _AUTHORITIES = "freetds.conf", "authorities.pem"
_SYSTEM_FILES = (
    Path("/etc/freetds/freetds.conf"),
    Path("/etc/freetds.conf"),
    Path("/usr/local/etc/freetds.conf"),
)
"""The FreeTDS inside a wheel looks for the system's file only where the wheel was built."""
_CERTIFICATE = re.compile(r"-----BEGIN ([A-Z ]*CERTIFICATE)-----[\w\s+/=]+-----END \1-----")
_HANDSHAKE_FAILED = 20002
"""FreeTDS gives no reason, whether the certificate was refused or the server hung up."""
_REDIRECT = re.compile(r"\(([^\s()]+,\d+)\)")
"""Only after a redirect does FreeTDS name the server as `host,port`."""
_TRUST = (
    "if the server is running, its certificate is not trusted or not for this host name; set "
    "SSL_CERT_FILE to its authority's PEM file, or accept any with TrustServerCertificate=yes"
)
_PROXY = (
    "the server redirected the login to {node}, and pymssql accepts only a certificate for {host} "
    "there; on Azure SQL, set the server's connection policy to Proxy, and elsewhere connect to "
    "that node, or accept any certificate with TrustServerCertificate=yes"
)

_Sections = dict[str, dict[str, str]]


def verified_login[T](url: Url, connect: Callable[..., T], /, **arguments: Any) -> T:
    """Call pymssql's `connect`; it sends no password to a server that fails a required check."""
    if url.verifies is False:
        return connect(**arguments)
    section, options = _configured(url)
    if not url.verifies and _CA_FILE not in options:
        return connect(**arguments)
    options.setdefault("host", url.host)
    with _configuration.including(section, options):
        return connect(**arguments)


def handshake_fix(url: Url, error: Exception) -> str | None:
    """Return what to do about a login that may have failed for the server's certificate."""
    if mssql_errors.number(error) != _HANDSHAKE_FAILED or url.verifies is False:
        return None
    if redirect := _REDIRECT.search(str(error)):
        return _PROXY.format(node=redirect[1], host=url.host)
    return _TRUST if url.verifies else None


def _configured(url: Url) -> tuple[str, dict[str, str]]:
    """Return the section that FreeTDS would use, and the options that its files give the host."""
    files = [_sections(_read(path)) for path in (*_user_files(), *_SYSTEM_FILES)]
    has_server_section = any(url.server.lower() in sections for sections in files)
    section = url.server.lower() if has_server_section else url.host
    options: dict[str, str] = {}
    for sections in files:
        options = sections.get("global", {}) | options | sections.get(section, {})
        if section in sections:
            break
    if not has_server_section:  # the URL decides these
        options.pop("port", None)
        options.pop("instance", None)
    return section, options


def _user_files() -> Iterator[Path]:
    if path := os.environ.get(_VARIABLE):
        yield Path(path)
    if folder := os.environ.get("FREETDS"):
        yield Path(folder, "etc", "freetds.conf")
    for home in _homes():
        yield Path(home, ".config", "freetds.conf")
        yield Path(home, ".freetds.conf")


def _homes() -> Iterator[str]:
    if sys.platform == "win32":
        yield from filter(None, [os.environ.get("APPDATA")])
    else:
        import pwd  # noqa: PLC0415 - not on Windows

        with suppress(KeyError):  # a container's user may have no entry
            yield pwd.getpwuid(os.getuid()).pw_dir  # FreeTDS prefers this to HOME
        yield from filter(None, [os.environ.get("HOME")])


def _read(path: Path) -> str:
    """Return the file's text; like FreeTDS, skip one that cannot be read."""
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""


def _sections(text: str) -> _Sections:
    sections: _Sections = {}
    options: dict[str, str] = {}
    for line in map(str.strip, text.splitlines()):
        if line.startswith("["):
            options = sections.setdefault(line[1:].partition("]")[0].lower(), {})
        elif "=" in line and not line.startswith(("#", ";")):
            name, _, value = line.partition("=")
            without_comment = value.partition("#")[0].partition(";")[0]
            options[" ".join(name.lower().split())] = without_comment.strip()
    return sections


def _system_authorities() -> str:
    """Return the authorities that Python trusts; the OpenSSL inside a wheel does not find them."""
    trusted = ssl.create_default_context().get_ca_certs(binary_form=True)
    certificates = [ssl.DER_cert_to_PEM_cert(certificate) for certificate in trusted]
    paths = ssl.get_default_verify_paths()
    # Python also trusts a server's self-signed certificate, but lists only those of authorities.
    if paths.cafile:
        certificates += [f"{pem[0]}\n" for pem in _CERTIFICATE.finditer(_read(Path(paths.cafile)))]
    # Python loads the files of this directory only on demand.
    if paths.capath:
        certificates += [_read(path) for path in Path(paths.capath).glob("????????.[0-9]")]
    return "\n".join(dict.fromkeys(certificates))


class _Configuration:
    """The temporary file, which all running logins share because the variable is process-wide."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._logins = 0
        self._folder: Path | None = None

    @contextmanager
    def including(self, section: str, options: Mapping[str, str]) -> Iterator[None]:
        """Give FreeTDS this section; without a `ca file`, it gets the system's authorities."""
        with self._lock:
            self._logins += 1
        try:
            self._add(section, dict(options))
            yield
        finally:
            with self._lock:
                self._logins -= 1
                if self._logins == 0:
                    self._remove()

    def _add(self, section: str, options: dict[str, str]) -> None:
        try:
            with self._lock:
                folder = self._folder or self._create()
                if options.get(_CA_FILE, "").lower() in {"", "system"}:
                    options[_CA_FILE] = str(folder / _AUTHORITIES)
                lines = [f"[{section}]", *(f"{name} = {value}" for name, value in options.items())]
                text = "\n" + "\n".join(lines) + "\n"
                # Only appended to, because another login may be reading it.
                if text not in _read(folder / _FILE):
                    with (folder / _FILE).open("ab") as file:
                        file.write(os.fsencode(text))
        except OSError as error:
            raise StoreError(
                f"verifying the certificate of SQL Server needs a temporary file ({error}): set "
                "TMPDIR to a writable directory"
            ) from None

    def _create(self) -> Path:
        folder = Path(tempfile.mkdtemp(prefix="postroom-freetds-"))
        (folder / _AUTHORITIES).write_bytes(os.fsencode(_system_authorities()))
        # The application's own pymssql connections still need the file that this one replaces.
        replaced = os.environ.get(_VARIABLE)
        (folder / _FILE).write_bytes(os.fsencode(_read(Path(replaced)) if replaced else ""))
        os.putenv(_VARIABLE, str(folder / _FILE))  # `os.environ` keeps the user's value
        self._folder = folder
        return folder

    def _remove(self) -> None:
        if (replaced := os.environ.get(_VARIABLE)) is None:
            os.unsetenv(_VARIABLE)
        else:
            os.putenv(_VARIABLE, replaced)
        if self._folder is not None:
            shutil.rmtree(self._folder, ignore_errors=True)
        self._folder = None


_configuration = _Configuration()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_configuration.reset)  # the parent deletes its own file
