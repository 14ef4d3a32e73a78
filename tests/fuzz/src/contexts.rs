//! What a client gets from a node and sends back: contexts, and the cursors of scans and watches.
//!
//! Input: two contexts, or one sealed context or cursor.

use bytes::Bytes;
use shoal_core::coordinator::{rewrite_scan_cursor, rewrite_watch_cursor};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::causality::{Context, ContextKey, ContextKeys, EncodedContext};
use shoal_protocol::client::{
    Cursor, KeyspaceInfo, KeyspaceKind, KeyspaceLayout, KeyspaceSpec, Scan, decode_seen,
};
use shoal_protocol::codec;
use shoal_protocol::id::{Actor, Lsn, NodeId};
use shoal_protocol::object::Conflict;
use shoal_protocol::query::Query;
use shoal_protocol::watch::{Mark, RECEIPT_BYTES, RECEIPT_TAG};

use crate::{CLASS, PLACE, joined, objects, parts};

pub fn check(input: &[u8]) -> bool {
    if let [first, second] = parts(input)[..] {
        return context(first)
            .zip(context(second))
            .inspect(|(first, second)| combine(first, second))
            .is_some();
    }

    let text = String::from_utf8_lossy(input);
    _ = (text.parse::<Cursor>(), text.parse::<EncodedContext>());
    let bytes = Bytes::copy_from_slice(input);
    sealed(&EncodedContext(bytes.clone()))
        | cursor(&bytes, |bytes| rewrite_watch_cursor(bytes, PLACE_HASH))
        | cursor(&bytes, |bytes| scan_cursor(bytes, None))
        | cursor(&bytes, |bytes| scan_cursor(bytes, Some("due")))
}

pub fn seeds() -> Vec<Vec<u8>> {
    let marks = std::collections::BTreeMap::from([(
        NodeId(1),
        (Mark { store: Actor(2), lsn: Lsn(3) }, true),
    )]);
    let watch = codec::encode(&(1_u8, PLACE_HASH, marks)).to_vec();
    let mut seeds = vec![
        [&[RECEIPT_TAG; RECEIPT_BYTES], &watch[..]].concat(),
        watch,
        Scan::cursor_before(&PLACE.collection).to_vec(),
        codec::encode(&["c", "k", "term", "due"].map(Bytes::from)).to_vec(),
    ];
    for (object, delta) in objects::history() {
        seeds.push(joined(&[object.context().encode(), delta.reach().encode()]));
        seeds.push(EncodedContext::seal(&keys(), &PLACE, object.context()).0.to_vec());
    }
    seeds
}

fn context(bytes: &[u8]) -> Option<Context> {
    _ = decode_seen(bytes);
    let context = Context::decode(bytes).ok()?;
    assert_eq!(context.encode(), bytes, "a context has two encodings");
    Some(context)
}

fn combine(first: &Context, second: &Context) {
    let mut both = first.clone();
    let mut reversed = second.clone();
    both.join(second);
    reversed.join(first);
    assert_eq!(both, reversed, "joining is not commutative");
    assert!(both.covers_all(first) && both.covers_all(second));

    let difference = first.minus(second);
    assert!(first.covers_all(&difference));
    for context in [both, difference] {
        assert!(context.gaps().all(|(_, lo, hi)| lo <= hi));
        assert_eq!(
            EncodedContext::seal(&keys(), &PLACE, &context).open(&keys(), &PLACE),
            Ok(context)
        );
    }
}

fn sealed(encoded: &EncodedContext) -> bool {
    let is_genuine = encoded
        .claim()
        .is_ok_and(|claim| EncodedContext::seal(&keys(), &PLACE, &claim) == *encoded);
    assert_eq!(encoded.open(&keys(), &PLACE).is_ok(), is_genuine);
    is_genuine
}

fn cursor(bytes: &Bytes, rewrite: fn(&Bytes) -> Option<Bytes>) -> bool {
    rewrite(bytes)
        .inspect(|own| assert_eq!(rewrite(own).as_ref(), Some(own), "a node misreads its cursor"))
        .is_some()
}

fn scan_cursor(bytes: &[u8], order: Option<&str>) -> Option<Bytes> {
    let spec = KeyspaceSpec {
        class: CLASS,
        ..KeyspaceSpec::new(KeyspaceLayout::Collection, KeyspaceKind::merging(Conflict::Lww))
    };
    let info = KeyspaceInfo {
        id: PLACE.keyspace,
        name: KeyspaceName::new("app").ok()?,
        spec,
        area: None,
        is_renamed: false,
    };
    rewrite_scan_cursor(
        bytes,
        info,
        Query { order: order.and_then(|path| path.parse().ok()), ..Query::default() },
    )
}

fn keys() -> ContextKeys {
    ContextKeys(vec![ContextKey { id: 1, key: [1; 32] }])
}

const PLACE_HASH: u64 = 7;
