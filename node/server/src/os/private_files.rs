//! Creates files and directories that only their owner can use, whatever the umask is.
//!
//! Why: they contain data, secrets, sessions and logs, and with the usual umask all users of the
//! machine can read new files.
//! Invariant: the server and the command line create files only with these functions (tidy checks
//! it). On systems without file modes, the defaults of the system apply.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

/// Returns options that create a missing file as a private one.
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Opens a file with `options`. If it is open to other users, removes their access.
pub fn open(options: &OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.open(path)?;
    // An error is ignored: the file may belong to another user and still be writable, and its
    // directory is private.
    let _ = close(&file.metadata()?, |mode| file.set_permissions(mode));
    Ok(file)
}

/// Replaces the content of a file. After a crash, the file has either its old content or the new
/// one, and the new one if this has returned.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_added_extension("new");
    let mut file = open(options().truncate(true).write(true), &new)?;
    file.write_all(bytes)?;
    file.sync_data()?;
    fs::rename(&new, path)?;
    // The new name is durable only when its directory is synced.
    #[cfg(unix)]
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(())
}

/// Creates a directory, and the directories above it, if they do not exist.
pub fn make_directory(path: &Path) -> io::Result<()> {
    refuse_url(path)?;
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)
}

/// Checks that a path is no URL. The system would take `s3://bucket` for a directory in `s3:`.
///
/// # Errors
/// The path begins with `SCHEME://`.
pub fn refuse_url(path: &Path) -> io::Result<()> {
    if path.to_string_lossy().split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/')) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "expected a path on this machine, not a URL",
        ));
    }
    Ok(())
}

/// Removes other users' access to a directory.
///
/// # Errors
/// The directory belongs to another user.
pub fn close_directory(path: &Path) -> io::Result<()> {
    close(&fs::metadata(path)?, |mode| fs::set_permissions(path, mode))
}

#[cfg(unix)]
fn close(
    found: &fs::Metadata,
    set: impl FnOnce(fs::Permissions) -> io::Result<()>,
) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;

    let mode = found.permissions().mode();
    if mode & OTHERS == 0 { Ok(()) } else { set(fs::Permissions::from_mode(mode & !OTHERS)) }
}

#[cfg(not(unix))]
fn close(
    _found: &fs::Metadata,
    _set: impl FnOnce(fs::Permissions) -> io::Result<()>,
) -> io::Result<()> {
    Ok(())
}

/// The bits of a file mode that give rights to the group and to all other users.
#[cfg(unix)]
const OTHERS: u32 = 0o077;

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn new_files_are_private_and_open_ones_become_private() {
        let place = tempfile::tempdir().unwrap();
        let above = place.path().join("above");
        let directory = above.join("data");
        make_directory(&directory).unwrap();
        make_directory(&directory).unwrap();
        assert_eq!((mode(&above), mode(&directory)), (0o700, 0o700));
        let file = directory.join("file");
        replace(&file, b"1").unwrap();
        assert_eq!(mode(&file), 0o600);

        let open_to_all = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap()
        };
        open_to_all(&file, 0o644);
        open(options().append(true), &file).unwrap();
        assert_eq!(mode(&file), 0o600);
        open_to_all(&above, 0o755);
        open_to_all(&directory, 0o755);
        close_directory(&directory).unwrap();
        assert_eq!(
            (mode(&above), mode(&directory)),
            (0o755, 0o700),
            "only the directory itself is closed"
        );
    }

    #[test]
    fn a_file_in_the_place_of_a_directory_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(make_directory(file.path()).is_err());
    }
}
