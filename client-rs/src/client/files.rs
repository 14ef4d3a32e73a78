//! Files, stored as chunks in ordinary keys. All clients share the format.
//!
//! A file has one key for each chunk, and one for its *manifest*, which lists the hashes of the
//! chunks. Source: docs/formats/files.md.
//! Invariant: a manifest is written after its chunks, and deleted before them, so a reader that
//! finds it finds a whole file.

mod format;
mod upload;
mod walk;

use std::convert::Infallible;
use std::fmt::{self, Display};
use std::ops::{Bound, Range, RangeBounds};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_core::Stream;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use shoal_protocol::client::QuorumMode;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Value, View};
use shoal_protocol::region::Level;
use tokio::io::{AsyncRead, AsyncReadExt};
use tracing::{Instrument, Span};

use self::format::{CHUNK_BYTES, FILE_BYTES_MAX, FileKey, Manifest, SPARED_HOURS};
use self::walk::{StemKeys, Walk};
use super::{Client, Collection, Key, spans};
use crate::error::{Error, FileError};
use crate::value;

/// The files of one collection. A file has up to 1 GiB, and never changes. Browsers, Node.js and
/// Python read and write the same files.
///
/// ```
/// # use shoal_client::NewFile;
/// # shoal_server::testing::example(async |client| {
/// let photos = client.files("docs/photos").await?;
/// let file = NewFile::new("rail.jpg").media_type("image/jpeg");
/// let id = photos.put(file, "not really a photo").await?.id;
///
/// assert_eq!(photos.get(&id).await?, "not really a photo");
/// photos.delete(&id).await?;
/// # Ok(()) });
/// ```
///
/// The keyspace needs `lww` or `delete_wins`, `r + w > n`, and no `ttl`. Give files a keyspace of
/// their own, so that queries and watches of documents never read them. The client's deadline
/// applies to each chunk of 256 KiB.
#[derive(Clone, Debug)]
pub struct Files {
    collection: Collection,
}

/// The name and the type of a file that is to be stored.
///
/// ```
/// # use shoal_client::NewFile;
/// let avatar = NewFile::new("me.png").media_type("image/png").prefix("ada:");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewFile {
    name: String,
    media_type: String,
    prefix: String,
}

/// A stored file. Its uploader has chosen `name` and `media_type`: check them before you use them
/// in a path or a header.
///
/// ```
/// # use shoal_client::NewFile;
/// # shoal_server::testing::example(async |client| {
/// let notes = client.files("docs/notes").await?;
/// let stored = notes.put(NewFile::new("a.txt"), "hello").await?;
/// assert_eq!((stored.name.as_str(), stored.size), ("a.txt", 5));
/// assert_eq!(notes.info(&stored.id).await?, Some(stored));
/// # Ok(()) });
/// ```
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct FileInfo {
    /// The id, which ends with a digest of the content, the name and the type.
    pub id: String,
    /// The name.
    pub name: String,
    /// The media type, such as `image/jpeg`.
    #[serde(rename = "type")]
    pub media_type: String,
    /// The length in bytes.
    pub size: u64,
}

/// A range of a file, as a stream of verified pieces. It can be the body of an HTTP response.
///
/// ```
/// # use shoal_client::{NewFile, TryStreamExt};
/// # shoal_server::testing::example(async |client| {
/// let notes = client.files("docs/notes").await?;
/// let id = notes.put(NewFile::new("a.txt"), "hello, world").await?.id;
///
/// let mut download = notes.stream(&id, 7..100).await?;
/// assert_eq!((download.range(), download.info().size), (7..12, 12));
/// assert_eq!(download.try_next().await?.unwrap(), "world");
/// # Ok(()) });
/// ```
pub struct Download {
    info: FileInfo,
    range: Range<u64>,
    pieces: BoxStream<'static, Result<Bytes, Error>>,
}

impl Client {
    /// Returns the files at `KEYSPACE/COLLECTION`.
    ///
    /// # Errors
    /// `unknown_keyspace`; `config` if the path has no collection.
    pub async fn files(&self, path: &str) -> Result<Files, Error> {
        let Some((keyspace, collection)) = path.split_once('/') else {
            let reason = format!("invalid path `{path}`: files are stored in KEYSPACE/COLLECTION");
            return Err(Error::Config { reason });
        };
        Ok(self.keyspace(keyspace).await?.collection(collection)?.files())
    }
}

impl Collection {
    /// Returns the collection as a store of files.
    #[must_use]
    pub fn files(&self) -> Files {
        Files { collection: self.clone() }
    }
}

impl NewFile {
    /// Describes a file of the type `application/octet-stream`. The name has at most 1,024 bytes.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        let media_type = "application/octet-stream".into();
        Self { name: name.into(), media_type, prefix: String::new() }
    }

    /// Sets the media type, of at most 256 bytes.
    #[must_use]
    pub fn media_type(self, media_type: impl Into<String>) -> Self {
        Self { media_type: media_type.into(), ..self }
    }

    /// Lets the id begin with this text, of at most 256 bytes and without `~`.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }
}

impl Files {
    /// Stores a new file.
    ///
    /// # Errors
    /// `limit` above 1 GiB; `bad_request` in a keyspace that cannot hold files. See [`Error`] for
    /// others. After an error, the client tries to delete what it has sent.
    pub async fn put(&self, file: NewFile, content: impl Into<Bytes>) -> Result<FileInfo, Error> {
        let content = content.into();
        Self::check_size(content.len() as u64)?;
        self.put_stream(file, stream::iter([Ok::<_, Infallible>(content)])).await
    }

    /// Checks the size of a file. A stream or a reader does not tell its length, and fails only
    /// after 1 GiB is uploaded, so call this first where the length is known.
    ///
    /// # Errors
    /// `limit` above 1 GiB.
    pub fn check_size(bytes: u64) -> Result<(), Error> {
        if bytes > FILE_BYTES_MAX {
            let limit = "file".into();
            return Err(RequestError::Limit { limit, actual: bytes, max: FILE_BYTES_MAX }.into());
        }
        Ok(())
    }

    /// Stores a new file from a stream, such as the body of a request, with one chunk in memory at
    /// a time. If the future is dropped, its chunks stay until a [`sweep`](Self::sweep).
    ///
    /// # Errors
    /// As for [`put`](Self::put), and `value` for an error of the stream.
    pub async fn put_stream<E: Display>(
        &self,
        file: NewFile,
        content: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<FileInfo, Error> {
        spans::traced(self.span("put_file"), Box::pin(upload::upload(self, file, content))).await
    }

    /// Does the same for a reader, such as a `tokio::fs::File`.
    ///
    /// # Errors
    /// As for [`put_stream`](Self::put_stream).
    pub async fn put_reader(
        &self,
        file: NewFile,
        reader: impl AsyncRead + Unpin,
    ) -> Result<FileInfo, Error> {
        let pieces = stream::try_unfold(reader, |mut reader| async move {
            let mut piece = BytesMut::with_capacity(CHUNK_BYTES as usize);
            let count = reader.read_buf(&mut piece).await?;
            Ok::<_, std::io::Error>((count > 0).then(|| (piece.freeze(), reader)))
        });
        self.put_stream(file, pieces).await
    }

    /// Returns the whole content of a file.
    ///
    /// # Errors
    /// [`Error::File`]; `bad_request` for a malformed id. See [`Error`] for others.
    pub async fn get(&self, id: &str) -> Result<Bytes, Error> {
        let mut download = self.stream(id, ..).await?;
        let mut content = BytesMut::new();
        while let Some(piece) = download.try_next().await? {
            content.extend_from_slice(&piece);
        }
        Ok(content.freeze())
    }

    /// Returns a range of bytes, such as `..` or `1_000..2_000`, as a stream. The range is cut to
    /// the size of the file, and only its chunks are read.
    ///
    /// # Errors
    /// As for [`get`](Self::get), also in the stream; `bad_request` if the range ends before it
    /// begins.
    pub async fn stream(&self, id: &str, range: impl RangeBounds<u64>) -> Result<Download, Error> {
        let wanted = half_open(&range)?;
        let span = self.span("get_file");
        let manifest = spans::traced(span.clone(), async {
            let not_found = || Error::File(FileError::NotFound { id: id.to_owned() });
            self.manifest(id).await?.ok_or_else(not_found)
        })
        .await?;

        let stem = format::stem_of(id)?.to_owned();
        let info = manifest.info(&stem);
        let range = wanted.start.min(info.size)..wanted.end.min(info.size);
        let indexes = if range.is_empty() {
            0..0
        } else {
            range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES)
        };

        let source =
            Arc::new(RangeSource { files: self.clone(), stem, manifest, range: range.clone() });
        let reads =
            indexes.map(move |index| Arc::clone(&source).piece(index).instrument(span.clone()));
        let pieces = stream::iter(reads).buffered(CHUNKS_IN_FLIGHT).boxed();
        Ok(Download { info, range, pieces })
    }

    /// Describes a file; `None` if it is deleted, or its upload has not finished.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub async fn info(&self, id: &str) -> Result<Option<FileInfo>, Error> {
        let stem = format::stem_of(id)?;
        let manifest = spans::traced(self.span("file_info"), self.manifest(id)).await?;
        Ok(manifest.map(|manifest| manifest.info(stem)))
    }

    /// Returns the files whose ids begin with `prefix`, in the order of their ids. Each takes one
    /// request.
    pub fn list(
        &self,
        prefix: &str,
    ) -> impl Stream<Item = Result<FileInfo, Error>> + Send + Unpin + use<> {
        let walk = Walk::new(self.collection.scan().prefix(prefix));
        Box::pin(stream::try_unfold((self.clone(), walk), |(files, mut walk)| async move {
            while let Some(StemKeys { stem, has_manifest, .. }) = walk.next().await? {
                let value = if has_manifest { read(&files.key(&stem)?).await? } else { None };
                if let Some(manifest) = value.as_ref().and_then(Manifest::decode) {
                    return Ok(Some((manifest.info(&stem), (files, walk))));
                }
            }
            Ok(None)
        }))
    }

    /// Deletes a file, if it exists.
    ///
    /// # Errors
    /// `wrong_type`: the id does not fit the stored file, and nothing is deleted. After
    /// [others](Error), call it again.
    pub async fn delete(&self, id: &str) -> Result<(), Error> {
        let stem = format::stem_of(id)?;
        spans::traced(self.span("delete_file"), async {
            // A mistyped id can have the stem of another file. Without a manifest, the chunks of an
            // interrupted delete remain to be removed.
            self.manifest(id).await?;
            self.delete_stem(stem).await
        })
        .await
    }

    /// Deletes the chunks that belong to no file and are over 7 days old, and returns their number.
    /// Call it daily, because an interrupted upload or delete leaves such chunks behind. An empty
    /// `prefix` covers all files. It needs all regions.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn sweep(&self, prefix: &str) -> Result<u64, Error> {
        spans::traced(self.span("sweep_files"), self.delete_abandoned(prefix)).await
    }

    async fn delete_abandoned(&self, prefix: &str) -> Result<u64, Error> {
        format::check_prefix(prefix)?;
        let now = self.client().time();
        let mut walk = Walk::new(self.collection.scan().prefix(prefix).level(Level::Each));
        let mut deleted_count = 0;
        while let Some(StemKeys { stem, has_manifest, mut uploads }) = walk.next().await? {
            // The usual file has the chunks of one upload, and needs no read. Recent uploads may
            // still be running.
            let is_one_file = has_manifest && uploads.len() == 1;
            uploads.retain(|upload| !format::is_aged(upload, now, SPARED_HOURS));
            if is_one_file || uploads.is_empty() {
                continue;
            }
            if let Some(value) = read(&self.key(&stem)?.level(Level::Each)).await? {
                // A manifest that this client cannot read may be of a later format.
                let Some(manifest) = Manifest::decode(&value) else { continue };
                uploads.remove(&manifest.upload);
            }
            for upload in uploads {
                deleted_count += self.delete_chunks(&format::upload_prefix(&stem, &upload)).await?;
            }
        }
        Ok(deleted_count)
    }

    /// Returns the checked manifest of a file, if it has one.
    async fn manifest(&self, id: &str) -> Result<Option<Manifest>, Error> {
        let stem = format::stem_of(id)?;
        let Some(value) = read(&self.key(stem)?).await? else { return Ok(None) };
        match Manifest::decode(&value) {
            Some(manifest) if manifest.info(stem).id == id => Ok(Some(manifest)),
            _ => Err(Error::File(FileError::Replaced { id: id.to_owned() })),
        }
    }

    async fn delete_stem(&self, stem: &str) -> Result<(), Error> {
        self.key(stem)?.delete().await?;
        self.delete_chunks(&format!("{stem}~")).await.map(drop)
    }

    async fn delete_chunks(&self, prefix: &str) -> Result<u64, Error> {
        let keys = self.chunk_keys(prefix).await?;
        for key in &keys {
            self.key(key)?.delete().await?;
        }
        Ok(keys.len() as u64)
    }

    async fn chunk_keys(&self, prefix: &str) -> Result<Vec<Bytes>, Error> {
        let mut rows = self.collection.scan().prefix(prefix).keys_only().rows();
        let mut keys = Vec::new();
        while let Some(row) = rows.try_next().await? {
            if FileKey::parse(&row.key).is_some() {
                keys.push(row.key);
            }
        }
        Ok(keys)
    }

    /// Returns a key whose writes are strict. After a sloppy write, a reader could miss a chunk
    /// that only a fallback node holds.
    fn key(&self, key: impl crate::ToKey) -> Result<Key, Error> {
        Ok(self.collection.key(key)?.changed(|options| options.quorum = Some(QuorumMode::Strict)))
    }

    fn client(&self) -> &Client {
        self.collection.keyspace().parts().0
    }

    fn span(&self, name: &'static str) -> Span {
        spans::of_data(
            name,
            self.collection.keyspace().info().name.as_str(),
            self.collection.name(),
        )
    }
}

/// Returns the value of a key; `None` if it is absent. Other content is an empty value, which is
/// neither a manifest nor a chunk.
async fn read(key: &Key) -> Result<Option<Value>, Error> {
    let snapshot = key.read().await?;
    if let View::Register { values } = snapshot.view() {
        return Ok(values.last().cloned());
    }
    Ok((!snapshot.is_absent()).then(|| value::bytes(Bytes::new())))
}

/// What the reads of one download share.
struct RangeSource {
    files: Files,
    stem: String,
    manifest: Manifest,
    range: Range<u64>,
}

impl RangeSource {
    /// Reads and verifies a chunk, and returns its part of the range.
    async fn piece(self: Arc<Self>, index: u64) -> Result<Bytes, Error> {
        let key = self.files.key(format::chunk_key(&self.stem, &self.manifest.upload, index))?;
        let chunk = read(&key).await?.map(|value| value.bytes).unwrap_or_default();
        if !self.manifest.has_chunk(index, &chunk) {
            let id = self.manifest.info(&self.stem).id;
            let reason = format!("chunk {index} of the file {id} is missing or wrong");
            return Err(Error::File(FileError::Incomplete { reason }));
        }
        let offset = index * CHUNK_BYTES;
        let start = self.range.start.saturating_sub(offset) as usize;
        let end = chunk.len().min((self.range.end - offset) as usize);
        Ok(chunk.slice(start..end))
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> Result<Range<u64>, Error> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    if start > end {
        return Err(format::invalid(format!("the range {start}..{end} ends before it begins")));
    }
    Ok(start..end)
}

impl Download {
    /// Describes the whole file.
    #[must_use]
    pub const fn info(&self) -> &FileInfo {
        &self.info
    }

    /// Returns the bytes that the stream has: the requested range, cut to the size of the file.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.range.clone()
    }
}

impl Stream for Download {
    type Item = Result<Bytes, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let next = this.pieces.poll_next_unpin(cx);
        // A reader that went on after an error would get a file with a gap.
        if matches!(next, Poll::Ready(Some(Err(_)))) {
            this.pieces = stream::empty().boxed();
        }
        next
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Download")
            .field("info", &self.info)
            .field("range", &self.range)
            .finish_non_exhaustive()
    }
}

/// Chunks of a download that are read ahead. More would hide longer round trips, and take more
/// memory for each download.
const CHUNKS_IN_FLIGHT: usize = 4;
