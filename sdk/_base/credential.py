"""Where a client's access key or JWT comes from: a value, a file or a function. No error or repr shows it."""

import ipaddress
import os
import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path

from tallymq.exceptions import ConfigurationError
from tallymq.proto.credentials import ACCESS_KEY, CREDENTIAL_BYTES_MAX, JWT, KEY_ID
from tallymq.proto.utf8 import NotUtf8, utf8_text

CredentialFunction = Callable[[], str | Awaitable[str]]

VARIABLE = "TALLYMQ_CREDENTIAL"
FILE_VARIABLE = "TALLYMQ_CREDENTIAL_FILE"
FILE_BYTES_MAX = 1 << 16

_PADDING = r"[\s\"']*"
# A variable that was filled from a file has that file's byte order mark.
_PASTED = re.compile(rf"\ufeff?{_PADDING}(?:(?i:bearer)\s+)?([\w.:=+/-]+){_PADDING}")
_PRINTED = re.compile(rf'(?:^Access key:|"access_key":) *"?({KEY_ID.pattern}:\w+)', re.MULTILINE)
"""Matches an access key in the saved output of `tallymq user create`, as a table or as JSON."""
_FORM_HINT = "Give an access key as KEYID:SECRET, as `tallymq user create` prints it, or a JWT, and nothing else."


@dataclass(frozen=True, slots=True)
class CredentialSource:
    """The source of a credential. Exactly one of the fields is set."""

    value: str = field(default="", repr=False)
    file: Path | None = None
    function: CredentialFunction | None = field(default=None, repr=False)

    def read(self) -> str:
        """Return the value, or the file's current content. Raises ConfigurationError."""
        if self.file is None:
            return self.value
        try:
            with self.file.open("rb") as stream:
                text = utf8_text(stream.read(FILE_BYTES_MAX), f"The credential file {self.file}")
        except OSError as error:
            raise ConfigurationError(f"The credential file {self.file} cannot be read: {error.strerror}.") from None
        except NotUtf8 as error:
            raise ConfigurationError(f"{error}.") from None
        printed = _PRINTED.findall(text)
        return checked(printed[0] if len(printed) == 1 else text, f"The credential file {self.file}")


def checked(text: object, origin: str) -> str:
    """Return a credential without the spaces, quotes or "Bearer" around it. Raises ConfigurationError."""
    if not isinstance(text, str):
        raise ConfigurationError(f"{origin} is {type(text).__name__}, not a string.", hint=_FORM_HINT)
    found = _found_in(text)
    if not found:
        problem = "holds neither an access key nor a JWT" if text.strip() else "is empty"
        raise ConfigurationError(f"{origin} {problem}.", hint=_FORM_HINT)
    if len(found) > CREDENTIAL_BYTES_MAX:
        raise ConfigurationError(f"{origin} is longer than {CREDENTIAL_BYTES_MAX:,} characters.")
    return found


def _found_in(text: str) -> str:
    found = _PASTED.fullmatch(text)
    return found[1] if found and (ACCESS_KEY.fullmatch(found[1]) or JWT.fullmatch(found[1])) else ""


def credential_source(credential: object = None, file: object = None) -> CredentialSource | None:
    """Return the source that the arguments name or, if both are None, the environment. Raises ConfigurationError."""
    name, file_name = "credential", "credential_file"
    if credential is None and file is None:
        name, file_name = VARIABLE, FILE_VARIABLE
        credential, file = (os.environ.get(each, "").strip() for each in (name, file_name))
    if credential and file:
        raise ConfigurationError(f"{name} and {file_name} are both set.", hint="Set only one.")
    if file:
        source = CredentialSource(file=_path_of(file, file_name))
        source.read()
        return source
    if callable(credential):
        return CredentialSource(function=credential)
    return None if credential in (None, "") else CredentialSource(checked(credential, name))


def _path_of(file: object, name: str) -> Path:
    if not isinstance(file, str | os.PathLike) or "\0" in str(file):
        raise ConfigurationError(f"{name} is not a path.")
    if _found_in(str(file)):
        raise ConfigurationError("A credential was given in place of its file's path.", hint=f"Put it in {VARIABLE}.")
    # Absolute, because the file is read again after the program may have changed its directory.
    return Path(os.path.expanduser(file)).absolute()


def is_local(host: str) -> bool:
    """Return whether connections to a host stay on this machine. Of all names, only localhost counts."""
    try:
        ip = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return host.lower().rstrip(".") == "localhost"
    return (getattr(ip, "ipv4_mapped", None) or ip).is_loopback or ip.is_unspecified


def check_local(addresses: Iterable[str], hint: str) -> None:
    """Raise ConfigurationError if a credential would reach one of these host:port in plaintext over a network."""
    for address in addresses:
        if not is_local(address.rpartition(":")[0]):
            raise ConfigurationError(f"A credential is sent only over TLS or loopback, not to {address}.", hint=hint)


def local_only(ips: Iterable[str]) -> list[str]:
    """Return the IP addresses that may get a credential in plaintext. Raises OSError if there are none."""
    if found := [ip for ip in ips if is_local(ip)]:
        return found
    raise OSError("a credential is sent only over TLS or loopback")
