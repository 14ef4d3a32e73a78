//! Finds the address of a client behind trusted proxies, in the header `X-Forwarded-For`.
//!
//! Shape: each proxy appends the address from which it got the request. The client can write any
//! text before these entries, so the list is read from its end.
//! Invariant: an entry counts only if a trusted proxy has written it.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;

use crate::auth::AccessConfig;

/// Returns the client of a request that has come from a trusted proxy: the last address that is not
/// a proxy's, or the first one if all are. Returns `None` if the header is missing or that entry is
/// invalid.
pub(super) fn client(headers: &HeaderMap, access: &AccessConfig) -> Option<IpAddr> {
    let lines = headers.get_all(HEADER).into_iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let mut client = None;
    for entry in entries.take(PROXIES_COUNT_MAX) {
        client = address(entry);
        if !client.is_some_and(|address| access.is_proxy(address)) {
            break;
        }
    }
    client
}

/// Parses one entry. Some proxies add the client's port.
fn address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    text.parse().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip())).ok()
}

const HEADER: &str = "x-forwarded-for";
/// Most entries that are read. Guess: more than any chain of proxies has. With too few, all clients
/// would count as one proxy; more only lets a long header cost more time.
const PROXIES_COUNT_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    fn client_of(lines: &[&str]) -> Option<String> {
        let access = AccessConfig {
            trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()],
            ..AccessConfig::open()
        };
        let header = |line: &&str| {
            (HeaderName::from_static(HEADER), HeaderValue::from_bytes(line.as_bytes()).unwrap())
        };
        client(&lines.iter().map(header).collect(), &access).map(|address| address.to_string())
    }

    #[test]
    fn a_client_cannot_choose_its_address() {
        for lines in [
            &["192.0.2.1"][..],
            &["198.51.100.9, 192.0.2.1"],
            &["10.0.0.9,192.0.2.1, 10.0.0.1"],
            &["198.51.100.9", "192.0.2.1", "10.0.0.1"],
            &["é, 192.0.2.1:4711"],
        ] {
            assert_eq!(client_of(lines).as_deref(), Some("192.0.2.1"), "{lines:?}");
        }
    }

    #[test]
    fn a_client_can_be_in_the_network_of_the_proxies_or_use_ipv6() {
        assert_eq!(client_of(&["10.0.0.9, 10.0.0.1"]).as_deref(), Some("10.0.0.9"));
        assert_eq!(client_of(&["2001:db8::1"]).as_deref(), Some("2001:db8::1"));
        assert_eq!(client_of(&["[2001:db8::1]:4711"]).as_deref(), Some("2001:db8::1"));
    }

    #[test]
    fn an_invalid_entry_hides_the_entries_before_it() {
        for lines in [&[][..], &[""], &["192.0.2.1, unknown"], &["192.0.2.1,, 10.0.0.1"]] {
            assert_eq!(client_of(lines), None, "{lines:?}");
        }
    }
}
