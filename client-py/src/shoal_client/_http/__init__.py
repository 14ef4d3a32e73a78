"""HTTP/1.1 over non-blocking sockets, with TLS and proxies. httptools parses the responses.

Shape: an `Exchange` is a generator of socket operations. `BlockingTransport` and `AsyncTransport`
only perform those, so both clients share the connections, TLS and proxies.
Source: docs/design/requests.md#transports.
"""
