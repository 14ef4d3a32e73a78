//! Reads the text files of the repository.

use std::process::Command;
use std::{fs, io};

/// Returns each file below the current directory that git does not ignore, as its path and its
/// text.
pub(super) fn files() -> io::Result<Vec<(String, String)>> {
    let listed = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .output()?;
    if !listed.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&listed.stderr)));
    }

    let mut files = Vec::new();
    for path in String::from_utf8_lossy(&listed.stdout).split_terminator('\0') {
        match fs::read_to_string(path) {
            Ok(text) => files.push((path.to_owned(), text)),
            // A binary file has no text to check, but pages can link to it.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                files.push((path.to_owned(), String::new()))
            }
            // The file was deleted since the last commit.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io::Error::other(format!("{path}: {error}"))),
        }
    }
    Ok(files)
}
