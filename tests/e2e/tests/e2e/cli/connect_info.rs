//! Commands find a node that was started with flags, without its name and its data directory.

use std::process::Stdio;

use super::program::{Place, Ports};

#[test]
fn the_secret_and_an_address_are_enough_to_reach_a_node_that_was_started_with_flags() {
    let place = Place::new();
    let ports = Ports::reserve();
    let secret = place.write("secret", &"ab".repeat(32));
    let address = format!("127.0.0.1:{}", ports.base);
    let flags =
        ["--data-dir", "data", "--name", "a", "--listen", &address, "--secret-file", &secret];
    let url = place.run(&[&["connect-info"], &flags[..]].concat()).ok();
    let ca = place.run(&[&["connect-info", "--ca"], &flags[..]].concat()).ok();
    let mut server = place.command(&["server", "--found-alone", "--until-stdin-closes"]);
    let mut server = server.args(flags).stdin(Stdio::piped()).spawn().unwrap();

    let with_secret = |command| {
        place.run(&[command, "--secret-file", &secret, "--via", &address, "--timeout", "120"])
    };
    assert_eq!(with_secret("connect-info").ok(), url);
    while with_secret("healthcheck").err.contains("error[not_serving]") {}
    assert_eq!(with_secret("healthcheck").ok(), "a serves\n");
    assert_eq!(place.run(&["connect-info", "--ca", "--secret-file", &secret]).ok(), ca);

    let operator = Place::of_operator(secret.into());
    assert!(operator.run(&["status", "--via", &address]).ok().contains("serving   yes"));

    // Without the secret, the commands print no CA of another cluster, and say what is missing.
    for arguments in
        [&["connect-info", "--via", &address][..], &["connect-info", "--ca"], &["status"]]
    {
        let refused = place.run(arguments);
        assert!(refused.out.is_empty() && refused.err.contains("SHOAL_SECRET_FILE"), "{refused:?}");
    }

    drop(server.stdin.take());
    server.wait().unwrap();
}
