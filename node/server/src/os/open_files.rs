//! The system's limit for open files and connections.

/// Raises the limit for open files and connections to the highest value that the system allows.
/// Shells and systemd set a far lower one.
#[cfg(unix)]
pub fn allow_all_open_files() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let allowed = getrlimit(Resource::Nofile);
    // If this fails, the process continues with the lower limit.
    let _ = setrlimit(
        Resource::Nofile,
        rustix::process::Rlimit { current: allowed.maximum, ..allowed },
    );
}

/// Does nothing, because this system has no such limit.
#[cfg(not(unix))]
pub fn allow_all_open_files() {}

/// Returns how many files and connections this process can have open.
#[cfg(unix)]
pub(crate) fn open_files_max() -> usize {
    let allowed = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    allowed.and_then(|count| count.try_into().ok()).unwrap_or(usize::MAX)
}

/// Returns the largest number, because this system has no such limit.
#[cfg(not(unix))]
pub(crate) fn open_files_max() -> usize {
    usize::MAX
}
