//! Opens the input of an import: a file or a stream, decoded and converted into lines of records.
//!
//! Invariant: without `--resume`, the whole input was converted once before the first record is
//! written. So a damaged archive or a broken array imports nothing.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use shoal_server::os::private_files;

use super::formats::{self, LineForm};
use super::lines::Hashing;
use super::{Args, decoding};
use crate::connection::session_file::state_dir;
use crate::terminal::failure::{Failure, INPUT};
use crate::terminal::progress;

/// The lines of an import.
pub(super) struct Input {
    pub(super) lines: Box<dyn Read>,
    pub(super) form: LineForm,
    /// The bytes of the lines, if they were counted.
    pub(super) length: Option<u64>,
}

impl Input {
    /// Opens the input, to read it once as it arrives.
    pub(super) fn stream(args: &Args) -> Result<Self, Failure> {
        Self::of(
            open_file(args)?
                .map_or_else(|| Box::new(io::stdin()) as Box<dyn Read>, |file| Box::new(file)),
            args,
        )
    }

    /// Opens the input, and returns the file for its progress. A stream is first copied to its end,
    /// because that file is named after the content; with `--resume` it is read as it arrives.
    pub(super) fn open(args: &Args, scope: &str) -> Result<(Self, PathBuf), Failure> {
        if let Some(ledger) = args.resume.clone() {
            return Ok((Self::stream(args)?, ledger));
        }

        let elsewhere = |failure: Failure| {
            failure.hint(
                "the import keeps its progress there; set XDG_STATE_HOME, or use --resume FILE",
            )
        };
        let imports = state_dir().map_err(elsewhere)?.join("imports");
        private_files::make_directory(&imports)
            .map_err(|error| elsewhere(Failure::file(&imports, &error)))?;
        let mut file = match open_file(args)? {
            Some(file) if file.metadata()?.is_file() => file,
            Some(mut stream) => spool(&mut stream, &imports)?,
            None => spool(&mut io::stdin(), &imports)?,
        };

        // The name is derived from the records and their destination, so it does not depend on the
        // compression.
        let mut hasher = blake3::Hasher::new();
        hasher.update(scope.as_bytes());
        hasher.update(args.collection.as_deref().unwrap_or_default().as_bytes());
        hasher.update(if args.documents { &b"documents"[..] } else { &[] });
        let bar = progress::bytes(Some(file.metadata()?.len())).with_message("checking");
        let mut lines = Self::of(Box::new(bar.wrap_read(file.try_clone()?)), args)?.lines;
        let length = io::copy(&mut lines, &mut Hashing(&mut hasher));
        bar.finish_and_clear();
        let length = length.map_err(|error| unreadable(args, &error))?;
        let name: String = hasher.finalize().to_hex().chars().take(NAME_DIGITS).collect();

        file.rewind()?;
        Ok((Self { length: Some(length), ..Self::of(Box::new(file), args)? }, imports.join(name)))
    }

    fn of(bytes: Box<dyn Read>, args: &Args) -> Result<Self, Failure> {
        let lines = decoding::text(bytes).and_then(|text| formats::lines(text, &args.input));
        let (lines, form) = lines.map_err(|error| unreadable(args, &error))?;
        Ok(Self { lines, form, length: None })
    }
}

/// Opens the file; `None` for standard input.
fn open_file(args: &Args) -> Result<Option<File>, Failure> {
    let file = (args.file != Path::new("-")).then(|| File::open(&args.file));
    file.transpose().map_err(|error| Failure::file(&args.file, &error))
}

fn unreadable(args: &Args, error: &io::Error) -> Failure {
    if error.raw_os_error().is_some() {
        Failure::file(&args.file, error)
    } else {
        Failure::new(INPUT, error)
    }
}

/// Copies a stream into an unnamed file that disappears with this process.
fn spool(stream: &mut impl Read, directory: &Path) -> Result<File, Failure> {
    let failed = |error| Failure::file(directory, &error);
    let mut file = tempfile::tempfile_in(directory).map_err(failed)?;
    let bar = progress::bytes(None);
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let read = stream.read(&mut buffer)?;
        if read == 0 {
            break;
        }
        file.write_all(&buffer[..read]).map_err(failed)?;
        bar.inc(read as u64);
    }
    bar.finish_and_clear();
    file.rewind().map_err(failed)?;
    Ok(file)
}

const READ_BYTES: usize = 1 << 20;
const NAME_DIGITS: usize = 32;
