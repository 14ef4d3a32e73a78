//! Decides which web pages can use a node.
//!
//! Browsers let any page open WebTransport and WebSocket connections to any server, and only tell
//! the server the page's origin. So the node checks the origin. It accepts those of the setting
//! `web_origins`, and pages that this node has served itself.
//! Shape of an entry: `scheme://host[:port]`, in which the port can be `*`; or only `*` for every
//! page.
//! Invariant: a page counts as the node's own only if its host is an address, or a name that the
//! node knows as its own. Otherwise an attacker could point a name at this node, and the attacker's
//! page would be accepted (DNS rebinding).

use std::net::IpAddr;

/// The accepted origins.
#[derive(Clone, Debug)]
pub(crate) struct Origins {
    allowed: Vec<String>,
    /// Host names of this node.
    own_hosts: Vec<String>,
}

impl Origins {
    /// Accepts the listed origins, and pages served from these `host:port`.
    pub(crate) fn new<'a>(allowed: Vec<String>, own: impl Iterator<Item = &'a String>) -> Self {
        let own_hosts = own.map(|address| host(address).to_owned()).collect();
        Self { allowed, own_hosts }
    }

    /// Whether a page from `origin` can use what it requests at `authority` (`host[:port]`).
    pub(crate) fn allow(&self, origin: &str, authority: &str) -> bool {
        let is_listed = || self.allowed.iter().any(|allowed| matches(allowed, origin));
        origin.len() <= ORIGIN_BYTES_MAX && (is_listed() || self.is_own(origin, authority))
    }

    fn is_own(&self, origin: &str, authority: &str) -> bool {
        let Some((scheme, page)) = origin.split_once("://") else { return false };
        // Clients can write or omit the default port of a scheme.
        let implied = if scheme == "https" { ":443" } else { ":80" };
        let page = page.strip_suffix(implied).unwrap_or(page);
        let requested = authority.strip_suffix(implied).unwrap_or(authority);
        page.eq_ignore_ascii_case(requested) && self.is_own_host(host(requested))
    }

    /// Whether a request without an origin can read data at `authority`. Browsers omit the origin
    /// when a page reads from its own server, so `authority` must belong to this node or to a
    /// listed origin.
    pub(crate) fn allow_unnamed(&self, authority: &str) -> bool {
        let requested = host(authority);
        let is_listed = |allowed: &String| match allowed.split_once("://") {
            Some((_, listed)) => host(listed).eq_ignore_ascii_case(requested),
            None => allowed == "*",
        };
        self.is_own_host(requested) || self.allowed.iter().any(is_listed)
    }

    fn is_own_host(&self, host: &str) -> bool {
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || host.eq_ignore_ascii_case("localhost")
            || self.own_hosts.iter().any(|own| own.eq_ignore_ascii_case(host))
    }
}

/// Whether an entry of the setting `web_origins` is valid.
pub(crate) fn is_origin(entry: &str) -> bool {
    let Some((scheme, authority)) = entry.split_once("://") else { return entry == "*" };
    let port = authority.strip_prefix(host(authority)).and_then(|port| port.strip_prefix(':'));
    let is_port = port.is_none_or(|port| port == "*" || port.parse::<u16>().is_ok());
    matches!(scheme, "http" | "https")
        && !host(authority).is_empty()
        && is_port
        && !authority.contains(['/', '?', '#'])
}

fn matches(allowed: &str, origin: &str) -> bool {
    if let Some(any_port) = allowed.strip_suffix(":*") {
        let port = origin.strip_prefix(any_port);
        port.is_some_and(|port| port.is_empty() || port.starts_with(':'))
    } else {
        allowed == "*" || allowed.eq_ignore_ascii_case(origin)
    }
}

/// Returns the host of `host[:port]`. An IPv6 address is in brackets.
pub(crate) fn host(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => host,
        _ => authority,
    }
}

/// Space for a scheme, the longest host name and a port. A response repeats the origin, and proxies
/// limit its headers.
const ORIGIN_BYTES_MAX: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;

    fn origins(allowed: &[&str]) -> Origins {
        let allowed = allowed.iter().map(|entry| (*entry).to_owned()).collect();
        Origins::new(allowed, [String::from("db.example:7400")].iter())
    }

    #[test]
    fn pages_of_the_node_itself_are_allowed_and_others_are_not() {
        let rule = origins(&[]);
        for own in
            ["127.0.0.1:7400", "[::1]:7400", "localhost:7400", "db.example:7400", "DB.example:7400"]
        {
            assert!(rule.allow(&format!("http://{own}"), own), "{own}");
            assert!(rule.allow(&format!("https://{own}"), own), "{own}");
        }
        assert!(
            rule.allow("https://db.example", "db.example:443")
                && rule.allow("https://[::1]", "[::1]:443")
        );
        assert!(
            !rule.allow("https://db.example", "db.example:80")
                && !rule.allow("https://db.example", "db.example:7400")
        );
        for origin in [
            "http://127.0.0.1:80",
            "https://evil.example",
            "null",
            "http://127.0.0.1:7400.evil.example",
        ] {
            assert!(!rule.allow(origin, "127.0.0.1:7400"), "{origin}");
        }
    }

    #[test]
    fn a_foreign_name_that_points_here_does_not_make_a_page_ours() {
        assert!(!origins(&[]).allow("http://evil.example:7400", "evil.example:7400"));
    }

    #[test]
    fn a_request_without_an_origin_must_use_a_host_with_allowed_pages() {
        let rule = origins(&["https://app.example", "http://dev.example:*"]);
        for known in [
            "127.0.0.1:7400",
            "[::1]:7400",
            "localhost",
            "db.example:80",
            "app.example:7400",
            "dev.example",
        ] {
            assert!(rule.allow_unnamed(known), "{known}");
        }
        assert!(!rule.allow_unnamed("evil.example:7400") && !rule.allow_unnamed(""));
        assert!(origins(&["*"]).allow_unnamed("any.example"));
    }

    #[test]
    fn listed_origins_are_allowed_whole_or_with_any_port() {
        let rule = origins(&["https://app.example", "http://localhost:*"]);
        let allows = |origin| rule.allow(origin, "127.0.0.1:7400");
        assert!(
            allows("https://app.example")
                && allows("http://localhost:5173")
                && allows("http://localhost")
        );
        assert!(!allows("http://app.example") && !allows("https://app.example:444"));
        assert!(!allows("http://localhost.evil.example"));
        assert!(origins(&["*"]).allow("https://any.example", "127.0.0.1:7400"));
    }

    #[test]
    fn an_origin_that_is_longer_than_any_page_can_have_is_refused() {
        let long = "a".repeat(5_000);
        assert!(!origins(&[]).allow(&format!("{long}://127.0.0.1"), "127.0.0.1"));
        assert!(!origins(&["*"]).allow(&format!("https://{long}"), "127.0.0.1"));
        assert!(origins(&["*"]).allow(&format!("https://{}:65535", &long[..253]), "127.0.0.1"));
    }

    #[test]
    fn invalid_origins_are_recognized() {
        for good in ["*", "https://app.example", "http://localhost:*", "http://[::1]:5173"] {
            assert!(is_origin(good), "{good}");
        }
        // Browsers send the origin "null" for sandboxed frames.
        for bad in [
            "",
            "null",
            "app.example",
            "https://",
            "https://app.example/",
            "ftp://a",
            "http://a:b",
            "http://:1",
        ] {
            assert!(!is_origin(bad), "{bad}");
        }
    }
}
