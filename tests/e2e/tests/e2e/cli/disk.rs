//! Tests of a disk that fills up, and of the commands that inspect a stopped node's files.
//!
//! The disk is a file system of its own: a tmpfs in a mount namespace. This needs util-linux, and a
//! kernel that lets users create namespaces, as those of the last ten years do. A tmpfs does not
//! support O_DIRECT, so the node uses ordinary writes and syncs for its write-ahead log.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use serde_json::Value;

use super::program::{Dev, Done, Place, Ports, beside};

const MIB: u64 = 1 << 20;

/// A single node with its data directory on a tmpfs of 48 MiB.
struct Small {
    place: Place,
    server: Child,
    url: String,
    /// Path of the tmpfs outside of its namespace.
    disk: PathBuf,
    _ports: Ports,
}

impl Small {
    fn start() -> Self {
        let place = Place::new();
        let ports = Ports::reserve();
        let listen = format!("127.0.0.1:{}", ports.base);
        let mount = place.path("disk");
        fs::create_dir(&mount).unwrap();
        let data = mount.join("data");
        let settings = ["--data-dir", data.to_str().unwrap(), "--name", "a", "--listen", &listen];
        let url = place
            .run(&[&["connect-info", "--offline"], &settings[..]].concat())
            .ok()
            .trim()
            .to_owned();

        let mut command = place.command_of("unshare".into());
        command.args(["--map-root-user", "--mount", "sh", "-c"]);
        command
            .arg("mount -t tmpfs -o size=48m tmpfs \"$0\" && echo mounted && exec \"$@\"")
            .arg(&mount);
        command.arg(beside("shoal")).arg("server").args(settings);
        command.args(["--expect", "1", "--found-alone", "--until-stdin-closes"]);
        for (flag, mib) in [
            ("--wal-segment-bytes", 1),
            ("--wal-bytes-max", 8),
            ("--memory-bytes-max", 8),
            ("--disk-reserve-bytes", 16),
        ] {
            command.args([flag, &(mib * MIB).to_string()]);
        }

        let mut server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(server.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "mounted\n", "`unshare` must mount a tmpfs");

        let disk = PathBuf::from(format!("/proc/{}/root", server.id()))
            .join(mount.strip_prefix("/").unwrap());
        let small = Self { place, server, url, disk, _ports: ports };
        while small.run(&["healthcheck"]).code != Some(0) {
            std::thread::yield_now();
        }
        small.run(&["keyspace", "create", "app", "--conflict", "siblings"]).ok();
        small
    }

    fn run(&self, arguments: &[&str]) -> Done {
        self.place.run(&[&["--url", &self.url], arguments].concat())
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        // The node stops in good order when its standard input is closed.
        drop(self.server.stdin.take());
        let _ = self.server.wait();
    }
}

#[test]
fn a_full_disk_refuses_writes_but_serves_reads_and_deletes_until_there_is_space_again() {
    let small = Small::start();
    // These digits compress only to about a half.
    let digits: String =
        (1..=6_250u64).map(|n| format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
    let value = format!("\"{digits}\"");
    small.run(&["put", "app/files/first", &value]).ok();

    // Another program fills the disk, except for a part of the node's reserve.
    let filler = small.disk.join("filler");
    fs::write(&filler, vec![1; 28 << 20]).unwrap();
    let mut written = vec!["first".to_owned()];
    let refused = loop {
        let key = format!("{:03}", written.len());
        let put = small.run(&["put", &format!("app/files/{key}"), &value]);
        if put.code != Some(0) {
            break put;
        }
        written.push(key);
        assert!(written.len() < 1_000, "the disk does not fill up");
    };
    refused.fails("disk_full", 4);

    let status = small.run(&["status"]);
    assert!(format!("{status:?}").contains("disk is"), "{status:?}");

    for key in &written {
        assert_eq!(small.run(&["get", &format!("app/files/{key}")]).ok(), format!("{value}\n"));
    }
    small.run(&["del", "app/files/first"]).ok();
    small.run(&["get", "app/files/first"]).fails("not_found", 3);

    fs::remove_file(&filler).unwrap();
    while small.run(&["put", "app/files/again", "1"]).code != Some(0) {
        std::thread::yield_now();
    }
    assert_eq!(small.run(&["count", "app/files"]).ok(), format!("{}\n", written.len()));
}

#[test]
fn a_node_that_is_never_idle_notices_when_another_program_fills_and_frees_its_disk() {
    let small = Small::start();
    let is_low = || small.run(&["--json", "status"]).ok().contains("\"disk_low\":1");
    // A test must end even if the node notices nothing, and these writes are far too few to cause a
    // check.
    let notices = |is_wanted: bool| {
        (0..2_000).any(|n| {
            small.run(&["put", &format!("app/files/{n}"), "1"]);
            small.run(&["del", "app/files/first"]);
            is_low() == is_wanted
        })
    };
    small.run(&["put", "app/files/first", "1"]).ok();

    let filler = small.disk.join("filler");
    fs::write(&filler, vec![1; 32 << 20]).unwrap();
    assert!(notices(true));
    fs::remove_file(&filler).unwrap();
    assert!(notices(false));
}

#[test]
fn store_commands_count_the_records_of_a_stopped_node_and_name_damaged_files() {
    // With other replicas, repair could add a second record for a write that is in flight.
    let dev = Dev::start_one();
    for n in 0..20 {
        dev.run(&["put", &format!("app/users/{n:02}"), "\"something to look for\""]).ok();
    }
    let data = dev.place.path("shoal-dev/n1");
    let data = data.to_str().unwrap().to_owned();
    dev.run(&["store", "inspect", &data]).fails("data_dir", 1);
    let (_, place, _ports) = dev.interrupt();

    let inspected: Value =
        serde_json::from_str(&place.run(&["store", "inspect", &data, "--json"]).ok()).unwrap();
    // A flush may have moved some records from the WAL to the rows.
    let records = inspected["wal"]["records"].as_u64().unwrap();
    let rows = inspected["rows"].as_u64().unwrap();
    assert_eq!(records + rows, 20, "{inspected}");
    let printed = place.run(&["store", "inspect", &data]).ok();
    assert!(printed.contains("rows.redb") && printed.contains("wal-000001"), "{printed}");
    assert!(
        place
            .run(&["store", "verify", &data])
            .ok()
            .contains(&format!("{records} records, 0 places damaged"))
    );
    place.run(&["store", "verify", "nowhere"]).fails("io", 1);

    // `verify` skips the part of the WAL that is no longer needed. So the test damages the first
    // record after it.
    let (file, said) = if records > 0 {
        ("wal-000001", "wal-000001 is damaged")
    } else {
        ("rows.redb", "damaged")
    };
    let path = place.path(&format!("shoal-dev/n1/{file}"));
    let mut bytes = fs::read(&path).unwrap();
    let found: Vec<usize> =
        (0..bytes.len() - 9).filter(|at| &bytes[*at..at + 9] == b"something").collect();
    let first_needed = found.len() - usize::try_from(records).unwrap();
    let spoiled = if records > 0 { vec![found[first_needed]] } else { found };
    for at in spoiled {
        bytes[at] ^= 1;
    }
    fs::write(&path, bytes).unwrap();
    let verified = place.run(&["store", "verify", &data]);
    assert_eq!(verified.code, Some(1), "{verified:?}");
    assert!(
        verified.err.contains("error[damaged]: ") && verified.err.contains(said),
        "{verified:?}"
    );
}

#[test]
fn an_export_of_pages_on_which_redb_panics_prints_only_an_error() {
    let (_, place, _ports) = Dev::start_one().interrupt();
    let data = place.path("shoal-dev/n1");
    let mut bytes = fs::read(data.join("rows.redb")).unwrap();
    // After the header, the first byte of a page tells a leaf from a branch.
    for page in bytes.chunks_mut(4_096).skip(1).filter(|page| matches!(page[0], 1 | 2)) {
        page[0] = 7;
    }
    fs::write(data.join("rows.redb"), bytes).unwrap();

    let done = place.run(&["store", "export", data.to_str().unwrap(), "app"]);
    done.fails("data_dir", 1);
    assert!(
        done.err.starts_with("error[") && done.err.contains("`rows.redb` is damaged: a page"),
        "{done:?}"
    );
}

#[test]
fn a_single_node_with_a_damaged_file_ends_with_that_file_and_the_command() {
    let place = Place::new();
    let ports = Ports::reserve();
    let data = place.path("data");
    let listen = format!("127.0.0.1:{}", ports.base);
    let server = [
        "server",
        "--data-dir",
        data.to_str().unwrap(),
        "--name",
        "a",
        "--listen",
        &listen,
        "--found-alone",
    ];
    assert_eq!(place.run(&[&server[..], &["--until-stdin-closes"]].concat()).code, Some(0));
    fs::write(data.join("rows.redb"), [7; 8_192]).unwrap();

    let ended = place.run(&server);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(
        ended.err.contains("rows.redb is damaged") && ended.err.contains("shoal store set-aside"),
        "{ended:?}"
    );
    let moved = place.run(&["store", "set-aside", data.to_str().unwrap()]).ok();
    assert!(
        PathBuf::from(moved.trim()).join("rows.redb").exists() && !data.join("rows.redb").exists()
    );
}
