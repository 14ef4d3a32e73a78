//! The JSON API, used by a program that has only an HTTP client.

use std::process::Command;

use super::groups::start_with_groups;
use super::program::{Dev, Done};

#[test]
fn a_script_with_only_pythons_standard_library_can_use_the_api() {
    let dev = Dev::start();
    let with_login = start_with_groups();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/cli/api.py");
    let urls = [0, 1, 2].map(|node| format!("http://{}", dev.address(node)));
    let tokens =
        ["ada", "bob"].map(|name| with_login.run(&["dev", "token", name]).ok().trim().to_owned());
    let services = [("service", "write:access"), ("reader", "read:*")].map(|(name, grant)| {
        with_login.run(&["token", "create", name, "--grant", grant]).ok().trim().to_owned()
    });

    let mut python = Command::new("python3");
    python.args(["-B", script, &dev.pids()[2].to_string()]).args(urls);
    let done: Done = python
        .arg(format!("http://{}", with_login.address(0)))
        .args(tokens)
        .args(services)
        .output()
        .unwrap()
        .into();
    assert_eq!(done.ok(), "ok\n");
}
