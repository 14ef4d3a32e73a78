//! Turns an abort of redb into an exit that names the file.
//!
//! Shape: on some damage redb panics again while it unwinds, which nothing can catch. Only the
//! panic hook runs before the abort. It leaves a marker, so that the next start checks the file
//! before it is used.
//! Source: docs/design/storage.md#damaged-stores.

use std::path::PathBuf;

use shoal_server::os::private_files;
use shoal_storage::engine::damage::{self, Abort};

use crate::terminal::failure::set_aside_hint;
use crate::terminal::queued::FlushAtExit;

/// Extends the present panic hook.
pub(super) fn exit_instead(data_dir: PathBuf) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        let Some(Abort { file }) = damage::note_panic() else { return };
        if let Some(file) = &file {
            // If this fails, the next process ends here again.
            let _ = private_files::replace(&data_dir.join(damage::marker(file)), &[]);
        }
        tracing::error!(
            "{} seems to be damaged: start the node again, which checks it and refills the node; otherwise, {}",
            data_dir.join(file.unwrap_or_default()).display(),
            set_aside_hint(&data_dir)
        );
        drop(FlushAtExit);
        std::process::exit(1);
    }));
}
