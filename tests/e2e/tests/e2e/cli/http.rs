//! The JSON API, used by a program that has only an HTTP client.

use std::process::Command;

use super::program::{Dev, Done};

#[test]
fn a_script_with_only_pythons_standard_library_can_use_the_api() {
    let dev = Dev::start();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/cli/api.py");
    let urls = [0, 1, 2].map(|node| format!("http://{}", dev.address(node)));
    let done: Done =
        Command::new("python3").args(["-B", script, &dev.pids()[2].to_string()]).args(urls).output().unwrap().into();
    assert_eq!(done.ok(), "ok\n");
}
