//! `shoal file`: stores, fetches, lists and deletes files.
//!
//! Source: docs/guides/files.md.
//! Invariant: `--output` appears only when all of it is verified.

use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use serde_json::json;
use shoal_client::{Client, Download, Error, FileError, FileInfo, Files, NewFile};
use shoal_server::os::private_files;

use super::rows::{ScanAddress, scope};
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, plural};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Store a new file, and print its id.
    Put(UploadArgs),
    /// Print the content of a file, or write it to --output.
    Get {
        #[command(flatten)]
        file: FileArgs,
        /// Write to this path instead of standard output.
        #[arg(long, short, value_name = "PATH")]
        output: Option<PathBuf>,
        /// Only these bytes, without END; either can be left out, as in `1000..`.
        #[arg(long, value_name = "START..END", value_parser = byte_range)]
        range: Option<Range<u64>>,
    },
    /// Print the name, the type and the size of a file.
    Info(FileArgs),
    /// List the files of a collection.
    #[command(alias = "ls")]
    List(PrefixArgs),
    /// Delete a file.
    #[command(alias = "delete")]
    Del(FileArgs),
    /// Delete the chunks of uploads that were given up over 7 days ago.
    Sweep(PrefixArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct UploadArgs {
    #[command(flatten)]
    collection: FileCollection,
    /// The file to read; `-` for standard input.
    path: PathBuf,
    /// The stored name [default: that of the file].
    #[arg(long)]
    name: Option<String>,
    /// The media type, such as image/jpeg [default: by the extension of the name or the path, or
    /// else application/octet-stream].
    #[arg(long = "type", value_name = "TYPE")]
    media_type: Option<String>,
    /// Let the id begin with this string.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FileArgs {
    #[command(flatten)]
    collection: FileCollection,
    /// The id of the file.
    id: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PrefixArgs {
    #[command(flatten)]
    collection: FileCollection,
    /// Only files whose ids begin with this string.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
}

#[derive(Debug, clap::Args)]
struct FileCollection {
    /// The collection that holds the files.
    #[arg(value_name = "KEYSPACE/COLLECTION", value_parser = scope)]
    address: ScanAddress,
}

impl FileCollection {
    async fn open(&self, client: &Client) -> Result<Files, Failure> {
        let Some(collection) = &self.address.collection else {
            return Err(Failure::usage("files are stored in KEYSPACE/COLLECTION"));
        };
        Ok(client.keyspace(&self.address.keyspace).await?.collection(collection)?.files())
    }
}

pub(crate) async fn run(
    command: Command,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    match command {
        Command::Put(args) => {
            let info = put(&args, &args.collection.open(&client).await?).await?;
            if out.is_json() { out.document(&info) } else { out.line(&info.id) }
        }
        Command::Get { file, output, range } => {
            let files = file.collection.open(&client).await?;
            let mut download = files.stream(&file.id, range.unwrap_or(0..u64::MAX)).await?;
            if let Some(path) = output {
                return save(download, &path).await;
            }
            while let Some(piece) = download.try_next().await? {
                out.bytes(&piece)?;
            }
            Ok(())
        }
        Command::Info(FileArgs { collection, id }) => {
            let info = collection.open(&client).await?.info(&id).await?;
            print(&info.ok_or(Error::File(FileError::NotFound { id }))?, out)
        }
        Command::List(PrefixArgs { collection, prefix }) => {
            let mut files = collection.open(&client).await?.list(&prefix);
            while let Some(info) = files.try_next().await? {
                print(&info, out)?;
            }
            Ok(())
        }
        Command::Del(FileArgs { collection, id }) => {
            collection.open(&client).await?.delete(&id).await?;
            if out.is_json() { out.document(&json!({ "deleted": id })) } else { Ok(()) }
        }
        Command::Sweep(PrefixArgs { collection, prefix }) => {
            let count = collection.open(&client).await?.sweep(&prefix).await?;
            if out.is_json() {
                out.document(&json!({ "deleted_chunks": count }))
            } else {
                out.line(format_args!("deleted {}", plural(count, "chunk")))
            }
        }
    }
}

async fn put(args: &UploadArgs, files: &Files) -> Result<FileInfo, Failure> {
    let path = &args.path;
    // The length of a pipe or a device is 0. Standard input can be a regular file, too.
    let opened = if path == Path::new("-") { Path::new("/dev/stdin") } else { path };
    Files::check_size(opened.metadata().map_or(0, |found| found.len()))?;

    let (source, own_name): (Box<dyn Read + Send>, _) = if path == Path::new("-") {
        (Box::new(io::stdin()), None)
    } else {
        let file = File::open(path).map_err(|error| Failure::file(path, &error))?;
        (Box::new(file), path.file_name().map(|name| name.to_string_lossy().into_owned()))
    };
    let name = args.name.clone().or(own_name).unwrap_or_default();
    let media_type = args.media_type.clone().unwrap_or_else(|| media_type_of(&name, path));
    let file = NewFile::new(name).media_type(media_type).prefix(&args.prefix);

    // A slow pipe must not block the thread that keeps the connections alive.
    let pieces = stream::try_unfold(source, |mut source| async move {
        let read = tokio::task::spawn_blocking(move || {
            let mut piece = Vec::new();
            source.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)?;
            Ok::<_, io::Error>((!piece.is_empty()).then(|| (Bytes::from(piece), source)))
        });
        read.await?
    });
    Ok(files.put_stream(file, pieces).await?)
}

/// Returns the media type that the extension of the stored name stands for, or else that of `path`.
fn media_type_of(name: &str, path: &Path) -> String {
    let by_name = mime_guess::from_path(name).first();
    by_name.unwrap_or_else(|| mime_guess::from_path(path).first_or_octet_stream()).to_string()
}

async fn save(download: Download, path: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::file(path, &error);
    // A device, a pipe or a link must not be replaced.
    if path.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
        let file = private_files::options().write(true).create(true).truncate(true).open(path);
        return copy(download, &file.map_err(failed)?, path).await;
    }

    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    // Like every file that a command creates, a temporary file is private.
    let file =
        tempfile::NamedTempFile::new_in(directory.unwrap_or(Path::new("."))).map_err(failed)?;
    copy(download, file.as_file(), path).await?;
    file.persist(path).map(drop).map_err(|error| failed(error.error))
}

async fn copy(mut download: Download, mut file: &File, path: &Path) -> Result<(), Failure> {
    while let Some(piece) = download.try_next().await? {
        file.write_all(&piece).map_err(|error| Failure::file(path, &error))?;
    }
    Ok(())
}

/// Prints one line. The uploader has chosen its texts, so control characters are escaped.
fn print(info: &FileInfo, out: &mut Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.document(info);
    }
    let id = info.id.escape_debug();
    let media_type = info.media_type.escape_debug();
    let name = info.name.escape_debug();
    out.line(format_args!("{id}  {}  {media_type}  {name}", info.size))
}

fn byte_range(text: &str) -> Result<Range<u64>, String> {
    let bound =
        |text: &str, default| if text.is_empty() { Some(default) } else { text.parse().ok() };
    let range = text
        .split_once("..")
        .and_then(|(start, end)| Some(bound(start, 0)?..bound(end, u64::MAX)?));
    range.ok_or_else(|| "expected START..END, such as 0..1000".into())
}

/// Bytes that are read from the source at a time: one chunk.
const PIECE_BYTES: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_media_type_follows_the_stored_name_and_then_the_path() {
        for (name, path, media_type) in [
            ("PIC.PNG", "photos/PIC.PNG", "image/png"),
            ("report.pdf", "-", "application/pdf"),
            ("rail.jpg", "upload.txt", "image/jpeg"),
            ("Holiday", "rail.jpg", "image/jpeg"),
            ("", "-", "application/octet-stream"),
        ] {
            assert_eq!(media_type_of(name, Path::new(path)), media_type, "{name}");
        }
    }
}
