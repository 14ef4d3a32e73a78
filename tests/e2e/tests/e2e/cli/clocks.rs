//! Real processes with wrong clocks, which the library of Debian's package `faketime` gives them.

use std::env::consts::ARCH;
use std::iter::repeat_with;

use super::access::http;
use super::servers::Servers;

/// Returns the environment of a process whose wall clock is wrong by `offset`, such as `-2d`.
pub(super) fn wrong_clock(offset: &str) -> [(&'static str, String); 3] {
    [
        ("LD_PRELOAD", format!("/usr/lib/{ARCH}-linux-gnu/faketime/libfaketimeMT.so.1")),
        ("FAKETIME", offset.to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Sends a request to the first server until the outcome is known. A server that has just started
/// may reach no quorum yet.
fn http_until_decided(servers: &Servers, request: &str, body: &str) -> (u16, String) {
    repeat_with(|| http(servers, request, None, body))
        .find(|(status, _)| ![503, 504].contains(status))
        .unwrap()
}

#[test]
fn values_expire_by_the_time_of_the_cluster_at_a_node_whose_clock_is_wrong() {
    let mut servers = Servers::start_with(3, &[("SHOAL_AUTH", "off")]);
    servers.until_held_by(&[0, 1, 2]);
    servers.run(1, &["keyspace", "create", "app", "--conflict", "lww"]).ok();

    // The last clock shows a year in the 1970s.
    for (key, offset) in ["-2d", "+2d", "@1970-01-02 00:00:00"].into_iter().enumerate() {
        servers.kill(0);
        servers.start_again_with(0, &wrong_clock(offset));
        servers.until_says(0, &["status"], |status| {
            status["warnings"].to_string().contains("it uses their time")
        });

        let request = format!("PUT /v1/data/app/c/{key}?expires_in=3600");
        let (status, body) = http_until_decided(&servers, &request, "1");
        assert_eq!(status, 200, "{offset}: {body}");
        assert_eq!(servers.run(1, &["get", &format!("app/c/{key}")]).ok().trim(), "1", "{offset}");
        let (status, body) = http_until_decided(&servers, &format!("GET /v1/data/app/c/{key}"), "");
        assert_eq!(status, 200, "{offset}: {body}");
    }
}
