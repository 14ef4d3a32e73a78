//! The processes of a command: the command itself, its children, and theirs.
//!
//! Shape: the command gets a process group of its own. In such a group it could not read from a terminal, so there it stays in
//! the group of this process, and its children are looked up in `/proc`.

use std::io::{self, IsTerminal};

#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use tokio::process::{Child, Command};

/// The way to all processes of a command.
#[derive(Clone, Copy)]
pub(super) struct ProcessFamily {
    /// The command's own process group, if it has one.
    #[cfg_attr(not(unix), expect(dead_code))]
    group: Option<u32>,
}

/// SIGTERM or SIGKILL.
#[derive(Clone, Copy)]
pub(super) enum Force {
    Terminate,
    Kill,
}

impl ProcessFamily {
    pub(super) fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        let has_group = !io::stdin().is_terminal();
        #[cfg(unix)]
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn()?;
        let group = child.id().filter(|_| has_group);
        Ok((child, Self { group }))
    }

    /// Sends a signal, if one is given, to all processes. Returns whether one was there.
    #[cfg(unix)]
    pub(super) fn stop(self, child: &mut Child, force: Option<Force>) -> bool {
        let pid = |id: u32| Pid::from_raw(id.cast_signed());
        let signal = force.map(|force| match force {
            Force::Terminate => Signal::TERM,
            Force::Kill => Signal::KILL,
        });
        if let Some(group) = self.group.and_then(pid) {
            return signal
                .map_or_else(|| test_kill_process_group(group), |signal| kill_process_group(group, signal))
                .is_ok();
        }

        let mut ids = descendants();
        ids.extend(child.id().filter(|id| !ids.contains(id)));
        let is_there = |pid: &Pid| signal.is_none_or(|signal| kill_process(*pid, signal).is_ok());
        ids.into_iter().filter_map(pid).filter(is_there).count() > 0
    }

    #[cfg(not(unix))]
    pub(super) fn stop(self, child: &mut Child, force: Option<Force>) -> bool {
        force.is_some() && child.start_kill().is_ok()
    }
}

/// Returns the running descendants of this process, parents first. From now on, those whose parent ends stay among them.
#[cfg(target_os = "linux")]
fn descendants() -> Vec<u32> {
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));

    // The file has the form `ID (NAME) STATE PARENT ...`, and a name can contain anything.
    let with_parent = |entry: std::fs::DirEntry| {
        let id: u32 = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        let mut fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        Some((id, fields.next()?.parse::<u32>().ok()?))
    };
    let mut others: Vec<_> =
        std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect();

    let (mut found, mut at) = (vec![std::process::id()], 0);
    while let Some(&parent) = found.get(at) {
        found.extend(others.extract_if(.., |(_, of)| *of == parent).map(|(id, _)| id));
        at += 1;
    }
    found.split_off(1)
}

#[cfg(all(unix, not(target_os = "linux")))]
const fn descendants() -> Vec<u32> {
    Vec::new()
}
