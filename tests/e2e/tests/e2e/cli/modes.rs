//! Files that the program creates are accessible only to their owner.
#![cfg(unix)]

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::program::Dev;

/// Lists files and directories that other users can access.
fn open_to_others(directory: &Path) -> Vec<(PathBuf, u32)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        // A running node creates and deletes files.
        let Ok(metadata) = entry.metadata() else { continue };
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            found.push((entry.path(), mode));
        }
        if metadata.is_dir() {
            found.extend(open_to_others(&entry.path()));
        }
    }
    found
}

#[test]
fn other_users_cannot_access_files_of_nodes_and_commands() {
    let dev = Dev::start_one();
    let run = |arguments: &[&str]| dev.run(arguments).ok();
    run(&["put", "app/c/k", "1"]);
    run(&["export", "app", "--output", "app.ndjson"]);
    run(&["import", "app", "app.ndjson"]);
    run(&["backup", "init", "monday"]);
    run(&["backup", "create", "monday"]);
    assert_eq!(open_to_others(&dev.place.path(".")), []);

    // Permissions as a careless copy leaves them.
    let (_, place, ports) = dev.interrupt();
    let data = place.path("shoal-dev/n1");
    let log = place.path("shoal-dev/n1.log");
    let open =
        |path: &Path, mode| std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    open(&data, 0o755);
    open(&log, 0o644);
    for entry in std::fs::read_dir(&data).unwrap() {
        let path = entry.unwrap().path();
        open(&path, if path.is_dir() { 0o755 } else { 0o644 });
    }
    let _dev = Dev::start_one_in(place, ports);
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&data), mode(&log)), (0o700, 0o600));
}
