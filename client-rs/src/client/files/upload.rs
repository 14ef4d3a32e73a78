//! Stores a file: its chunks one after the other, and then the manifest.
//!
//! Source: docs/formats/files.md#writing.

use std::fmt::Display;
use std::pin::pin;

use bytes::{Bytes, BytesMut};
use futures_core::Stream;
use futures_util::StreamExt;
use shoal_protocol::client::{KeyspaceKind, KeyspaceSpec};
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::Value;

use super::format::{self, CHUNK_BYTES, COMMIT_HOURS, Manifest};
use super::{FileInfo, Files, NewFile};
use crate::client::groups::random;
use crate::error::{Error, FileError};
use crate::value;

/// Stores the content as a new file.
pub(super) async fn upload<E: Display>(
    files: &Files,
    file: NewFile,
    content: impl Stream<Item = Result<Bytes, E>>,
) -> Result<FileInfo, Error> {
    let (client, keyspace) = files.collection.keyspace().parts();
    if !can_hold_files(&keyspace.spec) {
        return Err(format::invalid(format!(
            "the keyspace `{}` cannot hold files: it needs lww or delete_wins, r + w > n, and no ttl",
            keyspace.name
        )));
    }
    let stem = format::new_stem(&file.prefix, random()?)?;
    let name = format::new_upload(client.time(), random()?);
    let manifest = Manifest::new(file.name, file.media_type, name)?;

    let mut upload = Upload { files, stem, manifest };
    let stored = upload.store(content).await;
    if stored.is_err() {
        // If this fails, too, a sweep deletes the chunks.
        _ = files.delete_stem(&upload.stem).await;
    }
    stored
}

fn can_hold_files(spec: &KeyspaceSpec) -> bool {
    let is_lasting = spec.ttl_s().is_none() && spec.ttl_max_s().is_none();
    let is_lww = matches!(spec.kind, KeyspaceKind::Merging { conflict, .. } if conflict.is_lww());
    let ReplicationClass { n, r, w, .. } = spec.class;
    let or_majority = |count| if count == 0 { n / 2 + 1 } else { count };
    is_lww && is_lasting && or_majority(r) + or_majority(w) > n
}

/// A file whose manifest lists the chunks that are stored so far.
struct Upload<'a> {
    files: &'a Files,
    stem: String,
    manifest: Manifest,
}

impl Upload<'_> {
    async fn store<E: Display>(
        &mut self,
        content: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<FileInfo, Error> {
        let unreadable = |error: E| value::wrong(format!("cannot read the content: {error}"));
        let mut content = pin!(content.map(|piece| piece.map_err(unreadable)));

        // The pieces of a stream have any lengths.
        let mut chunk = BytesMut::new();
        while let Some(piece) = content.next().await {
            let mut piece = piece?;
            while !piece.is_empty() {
                let room = CHUNK_BYTES as usize - chunk.len();
                chunk.extend_from_slice(&piece.split_to(room.min(piece.len())));
                if chunk.len() as u64 == CHUNK_BYTES {
                    self.put_chunk(chunk.split().freeze()).await?;
                }
            }
        }
        if !chunk.is_empty() {
            self.put_chunk(chunk.freeze()).await?;
        }
        self.commit().await
    }

    async fn put_chunk(&mut self, chunk: Bytes) -> Result<(), Error> {
        let size = self.manifest.size + chunk.len() as u64;
        Files::check_size(size)?;
        let index = self.manifest.sha256.len() as u64;
        let key = format::chunk_key(&self.stem, &self.manifest.upload, index);
        self.manifest.size = size;
        self.manifest.sha256.push(format::hash(&chunk));
        self.put(&key, value::bytes(chunk)).await
    }

    async fn commit(&self) -> Result<FileInfo, Error> {
        // A sweep or a delete may have removed chunks, and a sweep may remove those of an old
        // upload at any moment.
        let prefix = format::upload_prefix(&self.stem, &self.manifest.upload);
        let stored_count = self.files.chunk_keys(&prefix).await?.len();
        let now = self.files.client().time();
        if stored_count < self.manifest.sha256.len()
            || !format::is_aged(&self.manifest.upload, now, COMMIT_HOURS)
        {
            let reason = "the upload has lost chunks, or has taken over 3 days".into();
            return Err(Error::File(FileError::Incomplete { reason }));
        }
        self.put(&self.stem, value::json(&self.manifest)?).await?;
        Ok(self.manifest.info(&self.stem))
    }

    async fn put(&self, key: &str, value: Value) -> Result<(), Error> {
        self.files.key(key)?.register().put_value(value).await.map(drop)
    }
}
