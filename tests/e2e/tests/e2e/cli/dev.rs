//! `shoal dev` as a playground: its pages, orders to stop, start, add and remove nodes, and nodes
//! added by hand.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

use super::program::{Dev, Place, Ports, runs, signal};

/// Sends a request, and returns the status and the whole response.
pub(super) fn http(
    address: &str,
    line: &str,
    headers: &[&str],
    body: &str,
) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    let headers = headers.iter().fold(String::new(), |all, header| all + header + "\r\n");
    let request =
        format!("{line} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).ok()?;
    let response = String::from_utf8_lossy(&response).into_owned();
    Some((response.split(' ').nth(1)?.parse().ok()?, response))
}

#[test]
fn the_program_alone_serves_the_console_the_demo_and_the_browser_client() {
    let dev = Dev::start_one();
    let get = |path: &str| http(dev.address(0), &format!("GET {path}"), &[], "").unwrap();
    assert!(get("/").1.contains("location: /console/"));
    for path in [
        "/console/",
        "/console/runbooks/lost-node.txt",
        "/demo/",
        "/demo/worker.js",
        "/shoal/engine_bg.wasm",
    ] {
        assert_eq!(get(path).0, 200, "{path}");
    }
}

#[test]
fn nodes_are_added_stopped_started_and_removed_and_the_next_start_remembers_them() {
    let dev = Dev::start_one();
    dev.run(&["put", "app/users/ada", "1"]).ok();
    dev.run(&["dev", "remove", "n1"]).fails("usage", 2);
    dev.run(&["dev", "stop", "n2"]).fails("not_found", 3);
    for added in ["n2 ", "n3 "] {
        assert!(dev.run(&["dev", "add"]).ok().starts_with(added));
    }

    dev.run(&["dev", "stop", "n1"]).ok();
    assert!(!runs(dev.pids()[0]));
    dev.run(&["dev", "start", "n1"]).ok();
    dev.run(&["--via", dev.address(0), "healthcheck"]).ok();

    dev.run(&["dev", "remove", "n1"]).ok();
    assert!(!dev.place.path("shoal-dev/n1").exists());
    assert_eq!(dev.run(&["get", "app/users/ada"]).ok(), "1\n");

    let (_, place, ports) = dev.interrupt();
    for arguments in [["get", "app/users/ada"], ["dev", "add"]] {
        let refused = place.run(&arguments);
        assert!(
            refused.err.contains("the `shoal dev` of this directory does not run"),
            "{refused:?}"
        );
    }
    let dev = Dev::start_in(place, ports);
    let names: Vec<_> =
        dev.greeting["nodes"].as_array().unwrap().iter().map(|node| &node["name"]).collect();
    assert_eq!(names, ["n2", "n3"]);
    assert_eq!(dev.run(&["get", "app/users/ada"]).ok(), "1\n");
}

#[test]
fn a_stopped_node_is_removed_and_the_others_keep_the_data() {
    let dev = Dev::start();
    dev.run(&["put", "app/users/ada", "1"]).ok();
    dev.run(&["dev", "stop", "n3"]).ok();
    dev.run(&["dev", "remove", "n3"]).ok();
    assert_eq!(dev.run(&["get", "app/users/ada"]).ok(), "1\n");
    dev.run(&["dev", "start", "n3"]).fails("not_found", 3);
}

#[test]
fn an_order_needs_the_secret_the_right_host_and_a_page_of_this_machine() {
    let dev = Dev::start_one();
    let access = dev.greeting["demo"].as_str().unwrap().split_once("#dev=").unwrap().1;
    let (port, secret) = access.split_once('-').unwrap();
    let address = format!("127.0.0.1:{port}");
    let host = format!("Host: {address}");
    let secret = format!("Authorization: Bearer {secret}");
    let page = format!("Origin: http://{}", dev.address(0));
    let order = |headers: &[&str], body| http(&address, "POST /", headers, body).unwrap().0;
    let stop = r#"{"stop":"n1"}"#;

    assert_eq!(order(&[&host, &page], stop), 401);
    assert_eq!(order(&[&host, &page, "Authorization: Bearer 0"], stop), 401);
    assert_eq!(order(&[&format!("Host: evil.example:{port}"), &secret], stop), 403);
    for origin in ["http://evil.example:7400", "http://localhost.evil.example:7400", "null"] {
        assert_eq!(order(&[&host, &secret, &format!("Origin: {origin}")], stop), 403, "{origin}");
    }
    assert_eq!(order(&[&host, &secret, &page], r#"{"remove":"n1"}"#), 403);
    assert_eq!(order(&[&host, &secret], r#"{"remove":"n1"}"#), 403);
    assert_eq!(
        order(&[&host, &secret], r#"{"inject":{"node":"n1","fault":"wipe","is_chaos":false}}"#),
        403
    );
    assert!(runs(dev.pids()[0]));

    assert_eq!(order(&[&host, &secret, &page], stop), 200);
    assert!(!runs(dev.pids()[0]));
}

#[test]
fn an_order_of_more_than_a_kibibyte_is_refused() {
    let dev = Dev::start_one();
    let access = dev.greeting["demo"].as_str().unwrap().split_once("#dev=").unwrap().1;
    let (port, secret) = access.split_once('-').unwrap();
    let address = format!("127.0.0.1:{port}");
    let headers = [&format!("Host: {address}")[..], &format!("Authorization: Bearer {secret}")];
    let order = |bytes: usize| {
        http(&address, "POST /", &headers, &format!("{:bytes$}", r#""list""#)).unwrap().0
    };
    assert_eq!([order(1_024), order(1_025)], [200, 413]);
}

#[test]
fn the_greeting_has_lines_for_curl_and_python_with_the_address_of_the_node() {
    let place = Place::new();
    let ports = Ports::reserve();
    let mut command =
        place.command(&["dev", "--nodes", "1", "--port-base", &ports.base.to_string()]);
    let mut dev = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(dev.stdout.take().unwrap()).lines().map(Result::unwrap);
    let greeting =
        lines.take_while(|line| !line.starts_with("ctrl-C")).collect::<Vec<_>>().join("\n");
    signal("-TERM", dev.id());
    dev.wait().unwrap();

    let url = format!("http://127.0.0.1:{}", ports.base);
    assert!(greeting.contains(&format!("curl {url}/v1/data/app/users/ada")), "{greeting}");
    assert!(greeting.contains(&format!("shoal_client.Client(\"{url}\")")), "{greeting}");
}

#[test]
fn a_wrong_port_in_via_is_reported_before_the_timeout_with_the_right_addresses() {
    let dev = Dev::start_one();
    let unused = Ports::reserve();
    let via = format!("127.0.0.1:{}", unused.base);
    let mut command =
        dev.place.command(&["--via", &via, "--timeout", "3600", "put", "app/users/ada", "1"]);
    let mut waiting = command.stderr(Stdio::piped()).spawn().unwrap();
    let note = BufReader::new(waiting.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    waiting.kill().unwrap();
    waiting.wait().unwrap();
    assert!(
        note.contains(&format!("no node responds at {via} yet")) && note.contains(dev.address(0)),
        "{note}"
    );

    let failed = dev.run(&["--via", &via, "--timeout", "0.5", "get", "app/users/ada"]);
    failed.fails("connect", 4);
    assert!(failed.err.contains("hint: check the host and port of --via"), "{failed:?}");
}

#[test]
fn a_debug_build_warns_once_in_dev_server_and_bench() {
    let dev = Dev::start_one();
    let warnings = |text: &str| text.matches("not for measurements or production").count();
    let bench = dev.run(&["bench", "--keys", "1", "--rounds", "1", "--count", "1"]);
    // The first `shoal dev` holds the directory, so this one ends.
    let second = dev.run(&["dev"]);
    assert_eq!(warnings(&dev.run(&["status"]).err), 0);

    let log = dev.greeting["nodes"][0]["log"].as_str().unwrap().to_owned();
    let _stopped = dev.interrupt();
    for text in [bench.err, second.err, std::fs::read_to_string(log).unwrap()] {
        assert_eq!(warnings(&text), usize::from(cfg!(debug_assertions)), "{text}");
    }
}

#[test]
fn a_refused_start_leaves_no_directory() {
    let place = Place::new();
    let ports = Ports::reserve();
    let base = ports.base.to_string();
    place.run(&["dev", "--port-base", &base, "--web-dir", "absent"]).fails("node_ended", 1);
    assert!(!place.path("shoal-dev").exists());
    let _taken = TcpListener::bind(("127.0.0.1", ports.base)).unwrap();
    place.run(&["dev", "--port-base", &base]).fails("port_in_use", 1);
    assert!(!place.path("shoal-dev").exists());
}

/// Starts a node by hand beside `dev`, and returns the status of its response to a request without
/// a token.
fn status_without_token(dev: &Dev, name: &str, more: &[&str]) -> u16 {
    let ports = Ports::reserve();
    let listen = format!("127.0.0.1:{}", ports.base);
    let mut command = dev.place.command(&[
        "server",
        "--until-stdin-closes",
        "--cluster",
        "dev",
        "--join",
        "manual",
    ]);
    command.args([
        "--name",
        name,
        "--data-dir",
        name,
        "--listen",
        &listen,
        "--seeds",
        dev.address(0),
    ]);
    command.args(["--secret-file", "shoal-dev/secret"]).args(more);
    let mut node = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(node.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("running")));

    let status = http(&listen, "GET /v1/status", &[], "").unwrap().0;
    node.kill().unwrap();
    node.wait().unwrap();
    status
}

#[test]
fn a_node_added_by_hand_takes_over_the_access_control_of_the_seeds_unless_it_has_a_setting() {
    let open = Dev::start_one();
    assert_eq!(status_without_token(&open, "a", &[]), 200);
    assert_eq!(status_without_token(&open, "b", &["--auth", "on"]), 401);
    assert_eq!(status_without_token(&open, "c", &["--trusted-proxies", "127.0.0.1/32"]), 401);
    let closed = Dev::start_with(&["--nodes", "1", "--auth", "on"], Place::new(), Ports::reserve());
    assert_eq!(status_without_token(&closed, "a", &[]), 401);
}

#[test]
fn a_node_added_by_hand_without_the_name_of_the_cluster_is_refused_before_it_writes_a_file() {
    let dev = Dev::start_one();
    let seeds = ["--seeds", dev.address(0), "--secret-file", "shoal-dev/secret"];
    let refused = dev.run(&[&["server", "--name", "n4", "--data-dir", "n4"], &seeds[..]].concat());
    refused.fails("config", 2);
    assert!(refused.err.contains("--cluster dev") && !dev.place.path("n4").exists(), "{refused:?}");
}
