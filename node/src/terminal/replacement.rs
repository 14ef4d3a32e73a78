//! An output file that replaces an existing one only when it is complete.
//!
//! Shape: the content is written to `FILE.partial`, which is then renamed. Symbolic links are
//! followed, and stay.
//! Invariant: at any moment, also after a crash, `FILE` has all of its old content or all of the
//! new.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use shoal_server::os::private_files;

/// The future content of a regular file. A lock allows one process.
pub(crate) struct Replacement {
    /// Still has what an interrupted command wrote.
    pub(crate) file: File,
    pub(crate) partial: PathBuf,
    pub(crate) target: PathBuf,
}

impl Replacement {
    /// Opens the replacement for `path`; `None` if that is a pipe, a device or a descriptor such as
    /// `/dev/stdout`.
    pub(crate) fn open(path: &Path) -> io::Result<Option<Self>> {
        let Some(target) = regular_file(path)? else { return Ok(None) };
        if target.exists() {
            // A rename would also replace a file that is protected from writing.
            private_files::options().append(true).open(&target)?;
        }

        let partial = target.with_added_extension("partial");
        if partial.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other(format!("{} is not a regular file", partial.display())));
        }
        let file = private_files::open(private_files::options().append(true), &partial)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { file, partial, target })),
            Err(TryLockError::WouldBlock) => {
                Err(io::Error::other("another process is writing this file"))
            }
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Replaces the target durably. The file gets the owner, group and mode of the old one, as far
    /// as this user can give them.
    pub(crate) fn commit(&self) -> io::Result<()> {
        #[cfg(unix)]
        if let Ok(old) = self.target.metadata() {
            use std::os::unix::fs::{MetadataExt, fchown};

            // With another group, the old mode would open the file to other users.
            if fchown(&self.file, None, Some(old.gid())).is_ok() {
                let _ = self.file.set_permissions(old.permissions());
            }
            let _ = fchown(&self.file, Some(old.uid()), None);
        }
        self.file.sync_all()?;
        fs::rename(&self.partial, &self.target)?;
        File::open(self.target.with_file_name("."))?.sync_all()
    }
}

/// Follows links to the name of a regular file, which need not exist; `None` for anything else.
fn regular_file(path: &Path) -> io::Result<Option<PathBuf>> {
    // This also refuses a cycle of links.
    if path.try_exists()? && !path.is_file() {
        return Ok(None);
    }
    // The shell that has redirected a descriptor to a file would keep writing to the old one.
    let directory = path.with_file_name(".").canonicalize()?;
    if directory.starts_with("/proc") || directory.starts_with("/dev/fd") {
        return Ok(None);
    }
    if path.is_symlink() {
        regular_file(&directory.join(path.read_link()?))
    } else {
        Ok(Some(path.to_owned()))
    }
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_file_is_replaced_only_by_the_commit_and_keeps_its_links_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let link = dir.path().join("link");
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        symlink("file", &link).unwrap();

        let mut new = Replacement::open(&link).unwrap().unwrap();
        new.file.write_all(b"new").unwrap();
        assert!(Replacement::open(&file).is_err(), "it is locked");
        assert_eq!(fs::read(&file).unwrap(), b"old");
        new.commit().unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"new");
        assert_eq!(
            (link.is_symlink(), file.metadata().unwrap().permissions().mode() & 0o777),
            (true, 0o640)
        );
    }

    #[test]
    fn devices_and_descriptors_are_not_replaced() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for path in ["/dev/null", "/dev/stdout", &format!("/dev/fd/{}", file.as_raw_fd())] {
            assert!(Replacement::open(path.as_ref()).unwrap().is_none(), "{path}");
        }
    }
}
