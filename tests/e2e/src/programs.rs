//! Finds the programs of this build, for tests that start real processes.

use std::path::{Path, PathBuf};

/// Finds a program of the same build as the running one: in the same directory or, for a test
/// binary in `deps/`, in the directory above.
///
/// # Panics
/// Panics if the program has not been built.
#[must_use]
pub fn beside(name: &str) -> PathBuf {
    let own = std::env::current_exe().unwrap();
    let found = own
        .ancestors()
        .skip(1)
        .take(2)
        .map(|folder: &Path| folder.join(name))
        .find(|program| program.exists());
    found.unwrap_or_else(|| {
        panic!(
            "no {name} beside {}: build the workspace first (cargo build --workspace --bins --examples)",
            own.display()
        )
    })
}
