//! Reads a file or a stream that a user has named, but never more than a limit.
//!
//! Why: the name can be that of a film or of `/dev/zero` by mistake.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads a stream to its end.
///
/// # Errors
/// `FileTooLarge` as soon as it has more than `bytes_max` bytes, or the error of the stream.
pub fn read(stream: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        let message = format!("it has more than {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads a file of settings, such as a policy, a secret or a certificate.
///
/// # Errors
/// As for `read`.
pub fn read_settings(path: &Path) -> io::Result<Vec<u8>> {
    read(File::open(path)?, SETTINGS_BYTES_MAX).map_err(|error| {
        if error.kind() == io::ErrorKind::FileTooLarge {
            io::Error::new(error.kind(), format!("limit `settings_file` exceeded: {error}"))
        } else {
            error
        }
    })
}

/// Eight times the largest policy, which leaves room for comments.
pub const SETTINGS_BYTES_MAX: usize = 512 << 10;
