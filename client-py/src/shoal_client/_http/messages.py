"""Requests, responses, and the errors of their transport."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Literal
from urllib.parse import urlsplit

#: A node accepts 16 KiB of headers. Far beyond that, it may close the connection without a reason.
TARGET_BYTES_MAX = 65_536
_TARGET = re.compile(r"[!-~]+")


@dataclass(frozen=True, eq=False)
class Origin:
    """Where requests go: a node or a proxy."""

    is_tls: bool
    host: str
    port: int
    #: The host and the port, as the URL has them.
    authority: str
    #: The path below which a reverse proxy serves the API.
    prefix: str

    @staticmethod
    def parse(url: str) -> Origin:
        """Reads an `http://` or `https://` URL, or raises `ValueError`."""
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError("it must begin with http:// or https://, and name a host")

        is_tls = parts.scheme == "https"
        authority = parts.netloc.rpartition("@")[2]
        return Origin(
            is_tls=is_tls,
            host=parts.hostname,
            port=parts.port or (443 if is_tls else 80),
            authority=authority if authority.isascii() else authority.encode("idna").decode(),
            prefix=parts.path.rstrip("/"),
        )

    @property
    def host_and_port(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


@dataclass(slots=True)
class HttpRequest:
    """A request for one origin."""

    origin: Origin
    method: str
    #: The path and the query, percent-encoded.
    target: str
    headers: dict[str, str]
    body: bytes = b""
    needs_new_connection: bool = False

    def encode(self, proxy_headers: dict[str, str] | None = None) -> bytes:
        """Returns the bytes to send, or raises `config`. `proxy_headers` are given if the request
        goes to a forward proxy.
        """
        target = self.origin.prefix + self.target
        if len(target) > TARGET_BYTES_MAX or not _TARGET.fullmatch(target):
            raise TransportError("config", "the URL is too long, or is not percent-encoded")

        headers = self.headers
        if proxy_headers is not None:
            target = f"http://{self.origin.authority}{target}"
            headers = {**headers, **proxy_headers}

        lines = [f"{self.method} {target} HTTP/1.1", f"Host: {self.origin.authority}"]
        for name, value in headers.items():
            line = f"{name}: {value}"
            # A line break would let a value add headers, or a whole request.
            if not (line.isascii() and line.isprintable()):
                raise TransportError("config", f"the header {name!r} must be printable ASCII")
            lines.append(line)
        if self.method != "GET":
            lines.append(f"Content-Length: {len(self.body)}")
        return "\r\n".join(lines).encode() + b"\r\n\r\n" + self.body


@dataclass(slots=True)
class HttpResponse:
    """A response. The names of its headers are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes = b""

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300

    def has_type(self, content_type: str) -> bool:
        return self.headers.get("content-type", "").startswith(content_type)


class TransportError(Exception):
    """A request has got no response. `code` is that of the `ShoalError` for it."""

    def __init__(
        self,
        code: Literal["connect", "timeout", "untrusted", "protocol", "config"],
        detail: str,
        *,
        may_have_arrived: bool = False,
    ) -> None:
        super().__init__(detail)
        self.code = code
        self.may_have_arrived = may_have_arrived
