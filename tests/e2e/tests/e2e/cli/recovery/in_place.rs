//! Restores over live data: they are exact, and they can be undone.

use std::sync::atomic::AtomicU64;

use super::super::groups::start_with_groups;
use super::*;

fn run_all(dev: &Dev, commands: &[&str]) {
    for command in commands {
        run(dev, command).ok();
    }
}

/// Returns the command that a restore has printed to undo itself.
#[track_caller]
fn way_back(restore: Done) -> String {
    let command =
        restore.err.lines().find_map(|it| it.strip_prefix("to undo this restore: shoal "));
    let command = command.unwrap_or_else(|| panic!("{restore:?}")).to_owned();
    restore.ok();
    command
}

fn export(dev: &Dev, keyspace: &str) -> Vec<String> {
    let mut lines: Vec<_> = dev.run(&["export", keyspace]).ok().lines().map(String::from).collect();
    lines.sort();
    lines
}

#[test]
fn a_subtree_is_restored_exactly_and_the_printed_command_undoes_that() {
    let dev = Dev::start_one();
    run_all(
        &dev,
        &[
            "counter add app/site:7/far -- -1000",
            "counter add app/site:7/clamped 5",
            r#"patch app/site:7:codes/overwritten {"code":1} --expires-in 86400"#,
            r#"patch app/site:7:codes/untouched {"code":1} --expires-in 86400"#,
            "put app/site:7:notes:ada/deleted 1",
            "backup init backup",
            "backup create backup --jobs 32 --keyspace app",
        ],
    );
    let mut saved = export(&dev, "app");
    run_all(
        &dev,
        &[
            "counter add app/site:7/far 9223372036854775807",
            "counter add app/site:7/far 999",
            "counter add app/site:7/clamped 9223372036854775807",
            r#"put app/site:7:codes/overwritten {"mistake":1} --document"#,
            "del app/site:7:notes:ada/deleted",
            "put app/site:7:new/k 1",
            "put app/site:70/k 1",
        ],
    );
    let present = export(&dev, "app");

    let restore = "restore backup --backup 1 --collection site:7 --below --in-place --jobs 32";
    let undo = way_back(run(&dev, restore));
    saved.extend(records(&dev, "app", "site:70"));
    saved.sort();
    assert_eq!((export(&dev, "app"), saved.len()), (saved, 6));
    let plan = json_of(&dev, &format!("{restore} --dry-run"));
    assert_eq!([&plan["differing"], &plan["removed"]], [0, 0]);

    run(&dev, &format!("{undo} --without-backup")).ok();
    assert_eq!(export(&dev, "app"), present);
}

#[test]
fn a_restore_in_place_leaves_the_groups_alone_unless_they_are_named() {
    if !tier::is_release() {
        return;
    }
    let dev = start_with_groups();
    run_all(&dev, &["put access/removed 1", "put docs/c/k 1", "backup init backup"]);
    run_all(&dev, &["backup create backup", "del access/removed", "del docs/c/k"]);

    let all = run(&dev, "restore backup --backup 1 --in-place");
    assert!(all.err.contains("`access` stays as it is"), "{all:?}");
    all.ok();
    assert_eq!(run(&dev, "get docs/c/k").ok(), "1\n");
    run(&dev, "get access/removed").fails("not_found", 3);

    run(&dev, "restore backup --backup 1 --in-place --keyspace access").ok();
    assert_eq!(run(&dev, "get access/removed").ok(), "1\n");
}

#[test]
fn the_backup_that_a_restore_makes_changes_neither_its_source_nor_the_regular_backups() {
    if !tier::is_release() {
        return;
    }
    let dev = Dev::start_one();
    let regular = "backup create backup --keyspace docs";
    run_all(&dev, &["put docs/c/k 1", "backup init backup", regular]);
    run_all(&dev, &["restore backup --into copy", "put docs/c/k 2", "put copy/c/k 3"]);

    let restore = "restore backup --keyspace docs --into copy --as-new";
    let undo = way_back(run(&dev, restore));
    run(&dev, restore).ok();
    assert_eq!(run(&dev, "get copy/c/k").ok(), "1\n");
    assert_eq!(json_of(&dev, regular)["type"], "incremental");

    run(&dev, &undo).ok();
    assert_eq!(run(&dev, "get copy/c/k").ok(), "3\n");
}

#[test]
fn a_restore_that_cannot_save_the_present_data_changes_nothing() {
    if !tier::is_release() {
        return;
    }
    let dev = Dev::start_one();
    let regular = "backup create backup --keyspace docs";
    run_all(&dev, &["put docs/c/k 1", "backup init backup", regular, "put docs/c/k 2", regular]);

    // The way back would build on a damaged backup.
    let mut parts = std::fs::read_dir(dev.place.path("backup/parts/000002")).unwrap();
    let part = parts.next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&part).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&part, bytes).unwrap();
    let in_place = "restore backup --backup 1 --in-place";
    run(&dev, in_place).fails("backup", 1);
    assert_eq!(run(&dev, "get docs/c/k").ok(), "2\n");
    // Now the damage is known, so the next backup is a full one.
    let undo = way_back(run(&dev, in_place));
    run(&dev, &undo).ok();
    assert_eq!(run(&dev, "get docs/c/k").ok(), "2\n");

    // The running backups do not have the keyspace that is to be replaced.
    run(&dev, "restore backup --keyspace docs --backup 1 --into copy").ok();
    run(&dev, "put copy/c/k 3").ok();
    let mut backups = RunningBackups::start(&dev, &["--keyspace", "docs"]);
    backups.find(|_| true);
    let as_new = "restore backup --backup 1 --into copy --as-new";
    run(&dev, as_new).fails("backup", 1);
    assert_eq!(run(&dev, "get copy/c/k").ok(), "3\n");
    run(&dev, &format!("{as_new} --without-backup")).ok();
    assert_eq!(run(&dev, "get copy/c/k").ok(), "1\n");
}

#[test]
fn root_adds_no_backup_to_the_repository_of_another_user() {
    if !tier::is_release() {
        return;
    }
    if !rustix::process::geteuid().is_root() {
        return println!("NOT RUN: this test needs root");
    }
    let dev = Dev::start_one();
    let backup = "backup create backup --keyspace docs";
    run_all(&dev, &["put docs/c/k 1", "backup init backup", backup, "put docs/c/k 2"]);
    std::os::unix::fs::chown(dev.place.path("backup"), Some(1_000), None).unwrap();

    let refused = run(&dev, "restore backup --backup 1 --in-place");
    assert!(refused.err.contains("run the restore as that user"), "{refused:?}");
    assert_eq!(run(&dev, "get docs/c/k").ok(), "2\n");
}

#[test]
fn the_command_that_undoes_a_restore_names_the_same_cluster() {
    if !tier::is_release() {
        return;
    }
    let dev = Dev::start_one();
    run_all(
        &dev,
        &["put docs/c/k 1", "backup init backup", "backup create backup --keyspace docs"],
    );
    let url = run(&dev, "connect-info").ok();
    let undo =
        way_back(run(&dev, &format!("--url {} restore backup --backup 1 --in-place", url.trim())));
    assert!(undo.contains(&format!(" --url '{}'", url.trim())), "{undo}");
}

#[test]
fn a_restore_that_is_killed_while_it_waits_for_a_backup_keeps_its_source() {
    if !tier::is_release() {
        return;
    }
    let dev = Dev::start_one();
    run(&dev, "put docs/c/k 1").ok();
    let mut backups = RunningBackups::start(&dev, &["--keyspace", "docs"]);
    backups.find(|_| true);
    signal("-STOP", backups.process.id());
    run(&dev, "put docs/c/k 2").ok();

    let restore = ["restore", "backup", "--into", "docs", "--as-new"];
    let mut first = dev.place.command(&restore).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(first.stderr.take().unwrap()).lines();
    assert!(notes.any(|line| line.unwrap().starts_with("waiting for the next backup")));
    first.kill().unwrap();
    first.wait().unwrap();

    signal("-CONT", backups.process.id());
    let resumed_at = now_ms();
    backups.find(|backup| backup["began_at"].as_u64() > Some(resumed_at));
    dev.run(&restore).ok();
    assert_eq!(run(&dev, "get docs/c/k").ok(), "1\n");
}

/// Writes new keys, one after the other, and counts those that are acknowledged.
fn add_orders(dev: &Dev, keyspace: &str, count: &AtomicU64, is_stopped: &AtomicBool) {
    while !is_stopped.load(Ordering::Relaxed) {
        let n = count.load(Ordering::SeqCst);
        if run(dev, &format!("put {keyspace}/orders/{n} {n}")).code == Some(0) {
            count.store(n + 1, Ordering::SeqCst);
        }
    }
}

#[test]
fn a_restore_to_a_wrong_time_under_steady_writes_is_undone_with_every_acknowledged_write() {
    if !tier::is_release() {
        return;
    }
    let dev = Dev::start();
    let keyspaces = ["docs", "core"];
    let options = ["--keyspace", "docs", "--keyspace", "core"];
    let counts = keyspaces.map(|_| AtomicU64::new(0));
    let acknowledged = || counts.each_ref().map(|count| count.load(Ordering::SeqCst));
    let await_more_orders = || {
        let before = acknowledged();
        while acknowledged().iter().zip(before).any(|(count, before)| *count < before + 3) {
            run(&dev, "count docs/orders");
        }
    };
    let is_stopped = AtomicBool::new(false);

    std::thread::scope(|scope| {
        let _stop = StopsOnDrop(&is_stopped);
        for (keyspace, count) in keyspaces.into_iter().zip(&counts) {
            let dev = &dev;
            let is_stopped = &is_stopped;
            scope.spawn(move || add_orders(dev, keyspace, count, is_stopped));
        }
        await_more_orders();
        let mut backups = Some(RunningBackups::start(&dev, &options));

        // First the restore waits for `backup run`. Then that has stopped, unnoticed.
        let first = backups.as_mut().unwrap().find(|_| true);
        let wrong_time = time_text(first["ended_at"].as_u64().unwrap() + 1);
        for _ in 0..2 {
            let oldest = acknowledged();
            await_more_orders();
            let before = acknowledged();
            let undo = way_back(run(&dev, &format!("restore backup --in-place --at {wrong_time}")));
            for (keyspace, before) in keyspaces.into_iter().zip(before) {
                let last = format!("get {keyspace}/orders/{}", before - 1);
                run(&dev, &last).fails("not_found", 3);
            }

            run(&dev, &undo).ok();
            for (at, keyspace) in keyspaces.into_iter().enumerate() {
                let found = state_of(&dev, &format!("{keyspace}/orders"));
                // The earlier round has removed what was written while it ran.
                let from = if backups.is_some() { 0 } else { oldest[at] };
                for n in from..before[at] {
                    assert_eq!(found.get(&n.to_string()), Some(&n), "{keyspace}");
                }
            }
            if let Some(backups) = backups.take() {
                backups.stop();
            }
        }
    });
}
