//! The read of one changed key.
//!
//! Shape: all replicas are asked. Each responds with the digest of its object, and with the object
//! if it is small. A replica counts once an object with its digest is at hand. Missing objects are
//! fetched one at a time, so a large one crosses the network once, or not at all if this node has
//! it.
//! Invariant: objects are decoded only if replicas have different ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::{ContextKeys, EncodedContext};
use shoal_protocol::client::Row;
use shoal_protocol::error::saturating_u8;
use shoal_protocol::id::{Lsn, NodeId};
use shoal_protocol::object::{Conflict, DecodeError, Digest, Object};
use shoal_protocol::peer::ReplicaRequest;
use shoal_protocol::watch::{ShownRow, WatchRequest};

use crate::quorum::OpContext;
use crate::quorum::flow_control::bytes_max_for;
use crate::quorum::tally::Tally;

/// The replicas that reported a changed key, each with the lsn of the change.
pub(super) type Reporters = BTreeMap<NodeId, Lsn>;

#[derive(Debug)]
pub(super) struct KeyRead {
    place: Place,
    pub(super) reporters: Reporters,
    pub(super) tally: Tally,
    /// The different objects that replicas have.
    objects: BTreeMap<Digest, Bytes>,
    /// The replicas whose object is not at hand, each with its digest and its size.
    missing: BTreeMap<NodeId, (Digest, u32)>,
    /// The replica that is about to send its object.
    pub(super) source: Option<NodeId>,
    /// The size of the largest object so far.
    pub(super) object_bytes: usize,
}

impl KeyRead {
    /// Creates a read whose replicas the caller asks. `tally` says how many must respond, and
    /// `source` is the one that sends its object in any case.
    pub(super) fn new(
        place: Place,
        reporters: Reporters,
        mut tally: Tally,
        source: Option<NodeId>,
    ) -> Self {
        // All replicas that reported the key must respond, because the others may not have the
        // change yet.
        if !reporters.is_empty() {
            tally.add_quorums(Tally::new(vec![(
                reporters.keys().copied().collect(),
                saturating_u8(reporters.len()),
            )]));
        }
        let (objects, missing) = Default::default();
        Self { place, reporters, tally, objects, missing, source, object_bytes: 0 }
    }

    /// Asks a replica for this key alone.
    pub(super) fn ask_first(&self, cx: &mut OpContext<'_>, node: NodeId) {
        self.ask(cx, node, SMALL_BYTES);
    }

    /// Takes the response of a replica. `known` is an earlier object of the key, which need not be
    /// fetched again.
    pub(super) fn shown(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        row: ShownRow,
        known: Option<Bytes>,
    ) {
        let ShownRow { object, digest, bytes, at, .. } = row;
        self.source.take_if(|source| *source == from);
        if self.reporters.get(&from).is_some_and(|reported| at.lsn < *reported) {
            // The object lacks the change that its replica has reported.
            return self.ask(cx, from, SMALL_BYTES);
        }

        if !self.objects.contains_key(&digest) {
            let is_same = |known: &Bytes| {
                known.len() == bytes as usize
                    && Digest::of_encoded(cx.cluster.digest_key, &self.place, known) == digest
            };
            self.objects
                .extend(object.or_else(|| known.filter(is_same)).map(|object| (digest, object)));
        }
        self.object_bytes = self.object_bytes.max(bytes as usize);
        // Count each replica whose object is at hand now, be it this one or an earlier one.
        self.missing.insert(from, (digest, bytes));
        for (node, _) in
            self.missing.extract_if(.., |_, (digest, _)| self.objects.contains_key(digest))
        {
            self.tally.count_response(node);
        }
    }

    /// Fetches a missing object, unless one is on its way.
    pub(super) fn fetch(&mut self, cx: &mut OpContext<'_>) {
        if self.source.is_none() {
            self.hedge(cx);
        }
    }

    /// Fetches a missing object in any case. That of a reporter comes first, because the read needs
    /// it.
    pub(super) fn hedge(&mut self, cx: &mut OpContext<'_>) {
        self.source =
            self.missing.keys().copied().max_by_key(|node| self.reporters.contains_key(node));
        if let Some((node, (_, bytes))) =
            self.source.and_then(|node| self.missing.remove_entry(&node))
        {
            self.ask(cx, node, bytes_max_for(bytes));
        }
    }

    pub(super) fn lose(&mut self, cx: &mut OpContext<'_>, node: NodeId) {
        self.tally.lose(node);
        self.missing.remove(&node);
        self.source.take_if(|source| *source == node);
        self.fetch(cx);
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.objects.values().map(Bytes::len).sum()
    }

    /// Returns the merged row.
    pub(super) fn into_row(
        self,
        keys: &ContextKeys,
        conflict: Conflict,
    ) -> Result<Row, DecodeError> {
        let object = match self.objects.values().next() {
            // The row may stay in memory, and must not keep the whole buffer in which it has
            // arrived.
            Some(only) if self.objects.len() == 1 => Bytes::copy_from_slice(only),
            Some(_) | None => {
                let mut merged = Object::default();
                for object in self.objects.values() {
                    merged.merge_into(&Object::decode_shared(object)?);
                }
                if conflict.is_lww() {
                    merged.prune_lww();
                }
                merged.encode()
            }
        };
        let context = Some(EncodedContext::seal(keys, &self.place, &Object::context_in(&object)?));
        Ok(Row { collection: self.place.collection, key: self.place.key, object, context })
    }

    fn ask(&self, cx: &mut OpContext<'_>, node: NodeId, bytes_max: u32) {
        let place = self.place.clone();
        let bytes_max = cx.limit_for(node, bytes_max);
        cx.send_request(node, ReplicaRequest::Watch(WatchRequest::Show { place, bytes_max }));
    }
}

/// Largest object that all replicas send. Guess. With a smaller limit, more changes would take a
/// second round trip; with a larger one, more bytes would cross the network once for each replica.
pub(super) const SMALL_BYTES: u32 = 4 << 10;
