"""How a load reaches nodes that have TLS and authorization. The variables are those of the command line tool.

The SDK reads `TALLYMQ_CREDENTIAL_FILE` itself. `library/load/access.go` does the same for Go.
"""

import os
import ssl
from pathlib import Path
from typing import Any

from tallymq import Tls

CA = "TALLYMQ_TLS_CA"
CERTIFICATE = "TALLYMQ_TLS_CERT"
KEY = "TALLYMQ_TLS_KEY"
TIMEOUT = "TALLYMQ_TIMEOUT"
CREDENTIAL_FILE = "TALLYMQ_CREDENTIAL_FILE"


def variables(tls: Tls, credential_file: Path, timeout_s: int) -> dict[str, str]:
    """Return the environment of the loads."""
    values = {CA: tls.ca, CERTIFICATE: tls.certificate, KEY: tls.key, CREDENTIAL_FILE: credential_file}
    return {name: str(value) for name, value in values.items()} | {TIMEOUT: f"{timeout_s}s"}


def client_access() -> dict[str, Any]:
    """Return the further arguments of `Tally`."""
    if CA not in os.environ:
        return {}
    return {"tls": Tls(os.environ[CA], os.environ[CERTIFICATE], os.environ[KEY]), "timeout_s": _timeout_s()}


def offer_access() -> dict[str, Any]:
    """Return the further fields of an `Offer`."""
    if CA not in os.environ:
        return {}
    files = {"tls_ca": os.environ[CA], "tls_certificate": os.environ[CERTIFICATE], "tls_key": os.environ[KEY]}
    return {**files, "timeout_s": _timeout_s()}


def https_context() -> ssl.SSLContext | None:
    """Return the context that verifies a node's metrics page, or None without TLS."""
    return ssl.create_default_context(cafile=os.environ[CA]) if CA in os.environ else None


def _timeout_s() -> float:
    return float(os.environ[TIMEOUT].removesuffix("s"))
