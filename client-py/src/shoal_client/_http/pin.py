"""A cluster's URL, `shoal://HOST:PORT,HOST:PORT/?ca=sha256:...`, and the trust in the CA that it
pins.

Shape: a node that is asked for `NODE_NAME` sends a chain with its CA. `ssl` cannot verify by a
hash, so a first handshake only fetches that chain. Source: docs/design/security.md#certificates.
Invariant: requests go only over connections that were verified with the pinned CA.
"""

from __future__ import annotations

import hashlib
import re
import ssl
import sys

from .._errors import ShoalError
from .messages import TransportError
from .streams import Io, Stream, TlsStream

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

    def fetch(self, stream: Stream) -> Io[None]:
        """Gets the CA from the node at the other end of a new stream, or raises `untrusted`."""
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname = False
        unverified.verify_mode = ssl.CERT_NONE
        secured = TlsStream(stream, unverified, NODE_NAME)
        yield from secured.handshake()

        for certificate in _chain(secured.tls):
            if hashlib.sha256(certificate).digest() == self.digest:
                self.context.load_verify_locations(cadata=certificate)
                self.is_fetched = True
                return
        raise TransportError("untrusted", "the pinned CA is not in the node's chain")


def _chain(tls: ssl.SSLObject) -> list[bytes]:
    if sys.version_info >= (3, 13):
        return tls.get_unverified_chain()
    chain = tls._sslobj.get_unverified_chain()  # type: ignore[attr-defined]
    return [ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in chain]
