//! Opens the input of an import: a file or a stream, decoded and converted into lines of records.
//!
//! Invariant: the whole input was converted once before the first record is written, unless it is a
//! stream with `--resume`. So a damaged archive or an ambiguous table imports nothing.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use shoal_server::os::private_files;

use super::formats::{self, LineForm};
use super::lines::Hashing;
use super::notes::InputNotes;
use super::{Args, collection, decoding};
use crate::connection::session_file::state_dir;
use crate::terminal::failure::{Failure, INPUT};
use crate::terminal::progress;

/// The lines of an import.
pub(super) struct Input {
    pub(super) lines: Box<dyn Read>,
    pub(super) form: LineForm,
    /// Complete when the lines have been read.
    pub(super) notes: InputNotes,
}

/// An input that was converted once, and can be read again.
pub(super) struct CheckedInput {
    file: File,
    pub(super) form: LineForm,
    pub(super) notes: InputNotes,
    /// The bytes of its lines.
    pub(super) length: u64,
    /// The hash of its lines, and of the options that say where they go.
    hash: blake3::Hash,
    /// The directory with the ledgers of all imports.
    imports: PathBuf,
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

    /// Does the same, but checks a regular file first.
    pub(super) fn stream_checked(args: &Args) -> Result<Self, Failure> {
        if args.file != Path::new("-") && args.file.is_file() {
            let mut file = Self::stream(args)?;
            io::copy(&mut file.lines, &mut io::sink()).map_err(|error| unreadable(args, &error))?;
        }
        Self::stream(args)
    }

    fn of(bytes: Box<dyn Read>, args: &Args) -> Result<Self, Failure> {
        let notes = InputNotes::default();
        let lines = decoding::text(bytes, args.input.encoding)
            .and_then(|text| formats::lines(text, &args.input, &notes));
        let (mut lines, form) = lines.map_err(|error| unreadable(args, &error))?;
        // The rows of `--key` name no collection.
        if let Some(name) = &args.collection
            && args.input.columns.keys.is_empty()
        {
            lines = collection::checked(lines, form, name.clone());
        }
        Ok(Self { lines, form, notes })
    }
}

impl CheckedInput {
    /// Reads the input to its end. A stream is copied to a temporary file first.
    pub(super) fn open(args: &Args) -> Result<Self, Failure> {
        let elsewhere = |failure: Failure| {
            failure.hint(
                "the import keeps its progress there; set XDG_STATE_HOME, or use --resume FILE",
            )
        };
        let imports = std::path::absolute(state_dir().map_err(elsewhere)?)?.join("imports");
        private_files::make_directory(&imports)
            .map_err(|error| elsewhere(Failure::file(&imports, &error)))?;
        let file = match open_file(args)? {
            Some(file) if file.metadata()?.is_file() => file,
            Some(mut stream) => spool(&mut stream, &imports)?,
            None => spool(&mut io::stdin(), &imports)?,
        };

        // The lines are hashed instead of the file, so that its compression does not matter.
        let mut hasher = blake3::Hasher::new();
        hasher.update(args.collection.as_deref().unwrap_or_default().as_bytes());
        hasher.update(if args.documents { &b"documents"[..] } else { &[] });
        let bar = progress::bytes(Some(file.metadata()?.len())).with_message("checking");
        let Input { mut lines, form, notes } =
            Input::of(Box::new(bar.wrap_read(file.try_clone()?)), args)?;
        let length = io::copy(&mut lines, &mut Hashing(&mut hasher));
        bar.finish_and_clear();
        let length = length.map_err(|error| unreadable(args, &error))?;
        Ok(Self { file, form, notes, length, hash: hasher.finalize(), imports })
    }

    /// Returns the lines from their beginning. Earlier readers must not be used any more.
    pub(super) fn lines(&self, args: &Args) -> Result<Box<dyn Read>, Failure> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        Ok(Input::of(Box::new(file), args)?.lines)
    }

    /// Returns the file for the progress of importing this input into `scope`.
    pub(super) fn ledger(&self, scope: &str) -> PathBuf {
        let name = blake3::hash(format!("{scope} {}", self.hash).as_bytes()).to_hex();
        self.imports.join(&name[..NAME_DIGITS])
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
