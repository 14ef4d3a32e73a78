//! Finds the programs of this build, for tests that start real processes.

use std::path::{Path, PathBuf};

/// Finds a program of the same build as the running one: in the same directory or, for a test,
/// in one above.
///
/// # Panics
/// Panics if the program has not been built.
#[must_use]
pub fn beside(name: &str) -> PathBuf {
    let own = std::env::current_exe().unwrap();
    // A test is in `build/PACKAGE/HASH/out` below the directory of the programs.
    let folders = own.ancestors().skip(1).take(5);
    let found = folders.map(|folder: &Path| folder.join(name)).find(|program| program.is_file());
    found.unwrap_or_else(|| {
        panic!(
            "no {name} beside {}: build the workspace first (cargo build --workspace --bins --examples)",
            own.display()
        )
    })
}
