"""A cluster's URL, `shoal://HOST:PORT,HOST:PORT/?ca=sha256:...`, and the trust in the CA that it
pins.

Shape: a node that is asked for `NODE_NAME` sends a chain with its CA. `ssl` cannot verify by a
hash, so a first handshake only fetches that chain. Source: docs/decisions/0109.
Invariant: requests go only over connections that were verified with the pinned CA.
"""

from __future__ import annotations

import hashlib
import re
import socket
import ssl
import sys

import httpx

from ._errors import ShoalError

#: The name in the certificate of every node, whatever its address.
NODE_NAME = "node.shoal.internal"
PORT_DEFAULT = 7400


def parse_cluster_url(url: str) -> tuple[list[str], PinnedCa]:
    """Returns the HTTPS URLs of the nodes and their CA, or raises `config`."""
    if not (parts := re.fullmatch(r"shoal://([^/?]+)/?\?ca=sha256:([0-9a-fA-F]{64})", url.strip())):
        raise ShoalError(
            "config",
            f"invalid URL {url!r}: `shoal connect-info` prints one of the form shoal://HOST:PORT/?ca=sha256:...",
        )
    hosts = [
        host if re.search(r":\d+$", host) else f"{host}:{PORT_DEFAULT}"
        for host in parts[1].split(",")
    ]
    return [f"https://{host}" for host in hosts], PinnedCa(bytes.fromhex(parts[2]))


class PinnedCa:
    """A CA that is known by its SHA-256. `context` trusts nothing until `fetch` has succeeded."""

    def __init__(self, digest: bytes) -> None:
        self.digest = digest
        self.is_fetched = False
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # An operator's own CA may be an intermediate one.
        self.context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN

    def fetch(self, request: httpx.Request) -> None:
        """Gets the CA from the node that `request` is for, or raises `httpx.ConnectError`. This
        blocks.
        """
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        address, seconds = (
            (request.url.host, request.url.port or 443),
            request.extensions["timeout"]["connect"],
        )
        try:
            with (
                socket.create_connection(address, seconds) as plain,
                unverified.wrap_socket(plain, server_hostname=NODE_NAME) as tls,
            ):
                pinned = [
                    certificate
                    for certificate in _chain(tls)
                    if hashlib.sha256(certificate).digest() == self.digest
                ]
        except (OSError, UnicodeError) as error:
            raise httpx.ConnectError(str(error), request=request) from error
        if not pinned:
            raise httpx.ConnectError(
                "CERTIFICATE_VERIFY_FAILED: the pinned CA is not in the node's chain",
                request=request,
            )
        self.context.load_verify_locations(cadata=pinned[0])
        self.is_fetched = True


def _chain(tls: ssl.SSLSocket) -> list[bytes]:
    if sys.version_info >= (3, 13):
        return tls.get_unverified_chain()
    chain = tls._sslobj.get_unverified_chain()  # type: ignore[attr-defined]
    return [ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in chain]
