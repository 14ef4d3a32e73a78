//! HTTPS for programs in other languages, and errors in its settings.

use std::process::Command;

use super::program::{Dev, Done, Place};

/// Verifies certificates as strictly as Python 3.13 does by default.
const VERIFIES: &str = "
import ssl, sys, urllib.request
context = ssl.create_default_context(cafile=sys.argv[1])
context.verify_flags |= ssl.VERIFY_X509_STRICT
for url in sys.argv[2:]:
    print(urllib.request.urlopen(url, context=context, timeout=30).read().decode(), end='')
";

#[test]
fn a_program_can_verify_nodes_with_the_ca_from_connect_info() {
    let dev = Dev::start();
    let ca = dev.place.write("ca.pem", &dev.run(&["connect-info", "--ca"]).ok());
    let urls = [0, 1, 2].map(|node| format!("https://{}/healthz", dev.address(node)));
    let by_name = urls[0].replace("127.0.0.1", "localhost");
    let done: Done = Command::new("python3")
        .args(["-c", VERIFIES, &ca])
        .args(urls)
        .arg(by_name)
        .output()
        .unwrap()
        .into();
    assert_eq!(done.ok(), "ok\n".repeat(4));

    // The URL does not contain the CA for HTTPS, which is derived from the secret.
    let elsewhere = Place::new();
    elsewhere.run(&["--url", dev.url(), "connect-info", "--ca"]).fails("config", 2);
}

#[test]
fn config_check_refuses_an_invalid_https_certificate() {
    let place = Place::new();
    let check = |flags: &[&str]| {
        place.run(&[&["config", "check", "--data-dir", "d", "--name", "a"], flags].concat())
    };
    check(&["--http-cert-file", "cert.pem"]).fails("config", 2);
    let files = ["--http-cert-file", "cert.pem", "--http-key-file", "key.pem"];
    let refused = check(&files);
    refused.fails("config", 2);
    assert!(refused.err.contains("cert.pem: "), "{refused:?}");
    place
        .run(&[&["connect-info", "--ca", "--data-dir", "d", "--name", "a"], &files[..]].concat())
        .fails("config", 2);
}
