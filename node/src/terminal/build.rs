//! The warning with which a debug build begins `dev`, `server` and `bench`.

use super::output::note;

/// Prints the warning on standard error, if this is a debug build.
pub(crate) fn warn_if_debug() {
    if let Some(warning) = DEBUG_WARNING {
        note(format_args!("warning: {warning}"));
    }
}

/// The text of the warning; `None` in a release build.
pub(crate) const DEBUG_WARNING: Option<&str> = if cfg!(debug_assertions) {
    Some(
        "this debug build is not for measurements or production; use `cargo install --locked --path node --features jemalloc`",
    )
} else {
    None
};
