//! Turns the rows of a scan into compressed frames, on several threads.
//!
//! A scan reads its pages one after the other, but that is the small part of its work. Most of it
//! is decoding the rows, writing their lines and compressing these. So even one large collection,
//! which is one partition, can use all processors.
//!
//! Invariant: frames leave in the order of their rows, because each has the cursor after its last.

use std::collections::VecDeque;
use std::panic::resume_unwind;
use std::sync::Arc;

use shoal_client::Scan;
use shoal_protocol::client::Row as EncodedRow;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, spawn_blocking};

use super::lines_of;
use crate::bulk::backup::writer::PartitionProgress;
use crate::bulk::whole_scan::saved_rows;
use crate::terminal::failure::Failure;

/// The frames of one scan that the writer has not got yet, the oldest first.
pub(super) struct FrameQueue {
    frames: VecDeque<JoinHandle<Result<PartitionProgress, Failure>>>,
    /// One permit for each frame that may be encoded at a time, by all scans together.
    encoders: Arc<Semaphore>,
    length_max: usize,
}

impl FrameQueue {
    pub(super) const fn new(encoders: Arc<Semaphore>, length_max: usize) -> Self {
        Self { frames: VecDeque::new(), encoders, length_max }
    }

    /// Begins to add the frame of these rows to `progress`, as soon as a thread is free.
    pub(super) async fn push(
        &mut self,
        scan: Scan,
        rows: Vec<EncodedRow>,
        progress: PartitionProgress,
    ) {
        let permit = Arc::clone(&self.encoders).acquire_owned().await;
        self.frames.push_back(spawn_blocking(move || {
            let _permit = permit;
            encode(&scan, rows, progress)
        }));
    }

    /// Returns the oldest frame if it is ready. Waits for it if the queue is full.
    pub(super) async fn pop_ready(&mut self) -> Result<Option<PartitionProgress>, Failure> {
        let is_ready = self.frames.front().is_some_and(JoinHandle::is_finished);
        if is_ready || self.frames.len() > self.length_max { self.pop().await } else { Ok(None) }
    }

    /// Waits for the oldest frame; `None` if there is none.
    pub(super) async fn pop(&mut self) -> Result<Option<PartitionProgress>, Failure> {
        let Some(frame) = self.frames.pop_front() else { return Ok(None) };
        frame.await.unwrap_or_else(|error| resume_unwind(error.into_panic())).map(Some)
    }
}

fn encode(
    scan: &Scan,
    rows: Vec<EncodedRow>,
    mut progress: PartitionProgress,
) -> Result<PartitionProgress, Failure> {
    let mut lines = Vec::new();
    for row in saved_rows(scan, rows) {
        for line in lines_of(row?) {
            progress.counts.records += 1;
            lines.extend_from_slice(line.as_bytes());
            lines.push(b'\n');
        }
    }
    progress.set_frame(&lines)?;
    Ok(progress)
}
