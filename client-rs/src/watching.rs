//! Watching a key or a collection, without I/O: which request to send next, and what a response
//! means.
//!
//! Shape: first a request for a cursor that marks the present; then, if wanted, the current
//! content, page by page, and `CaughtUp`; then requests for changes, one after the other. Each
//! request can go to any node and can be repeated after a failure. If a cursor has become too old,
//! the watch starts again by itself: `Restarted`, all content, `CaughtUp`.
//! Invariant: the watch may skip intermediate states of a key, but never the last one. Source:
//! docs/design/requests.md#watches.

#[cfg(feature = "quic")]
pub mod part;
#[cfg(feature = "quic")]
pub mod position;
#[cfg(feature = "quic")]
pub mod steps;
#[cfg(feature = "quic")]
pub mod watcher;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, DataRequest, Get, Row, Scan, ScanScope};
use shoal_protocol::object::Object;
use shoal_protocol::watch::Watch;

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent<T = Row> {
    /// The newest state of a key; an object without content if it was deleted.
    Changed(T),
    /// All content from the start or restart of the watch was reported.
    CaughtUp,
    /// Changes may have been missed. All content follows, up to `CaughtUp`. Keys that are not
    /// reported by then do not exist any more.
    Restarted,
    /// Nothing has changed, but the position has moved. Store it like any other, because an old
    /// position expires.
    Progress,
}

/// Position of a watch. It can be stored, and any client can continue it at any node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watching {
    place: Place,
    stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    /// There is no cursor yet.
    Beginning {
        wants_rows: bool,
    },
    /// Reads the current content. Changes made meanwhile are reported later, from `cursor` on.
    Listing {
        cursor: Bytes,
        page: Option<Bytes>,
    },
    Following {
        cursor: Bytes,
    },
}

#[cfg(feature = "quic")]
impl Stage {
    /// Returns the cursor from which changes are reported.
    const fn cursor(&self) -> Option<&Bytes> {
        match self {
            Self::Beginning { .. } => None,
            Self::Listing { cursor, .. } | Self::Following { cursor } => Some(cursor),
        }
    }
}

impl Watching {
    /// Watches `place`: a key, or a whole collection if the key is empty. With `wants_rows`,
    /// reports the current content first.
    #[must_use]
    pub const fn new(place: Place, wants_rows: bool) -> Self {
        Self { place, stage: Stage::Beginning { wants_rows } }
    }

    /// Returns the watched place.
    #[must_use]
    pub const fn place(&self) -> &Place {
        &self.place
    }

    /// Returns whether the next request waits for a change, until its deadline.
    #[must_use]
    pub const fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Following { .. })
    }

    /// Returns the next request, for any node.
    #[must_use]
    pub fn request(&self) -> DataRequest {
        let place = self.place.clone();
        match &self.stage {
            Stage::Beginning { .. } => DataRequest::Watch(Watch::new(place, None)),
            Stage::Following { cursor } => {
                DataRequest::Watch(Watch::new(place, Some(cursor.clone())))
            }
            Stage::Listing { .. } if !place.key.is_empty() => {
                DataRequest::Get(Get { place, r: None, min_ctx: None, level: None })
            }
            Stage::Listing { page, .. } => {
                let scope = ScanScope::Collection(place.collection);
                DataRequest::Scan(Scan {
                    cursor: page.clone(),
                    ..Scan::new(place.keyspace, scope, PAGE_ROWS)
                })
            }
        }
    }

    /// Handles the response to `request`. Returns `None` if the response is not usable (for example
    /// because rows may be missing); then repeat the request after a pause.
    pub fn on_response(&mut self, response: ClientResponse) -> Option<Vec<WatchEvent>> {
        let mut events = Vec::new();
        let stage = match (&self.stage, response) {
            (Stage::Beginning { wants_rows }, ClientResponse::Changes(changes)) => {
                match changes.cursor? {
                    cursor if *wants_rows => Stage::Listing { cursor, page: None },
                    cursor => Stage::Following { cursor },
                }
            }
            (Stage::Following { .. }, ClientResponse::Changes(changes)) => {
                events.extend(changes.rows.into_iter().map(WatchEvent::Changed));
                // A response without a cursor means that the node no longer has all changes since
                // ours.
                if let Some(cursor) = changes.cursor {
                    Stage::Following { cursor }
                } else {
                    events.push(WatchEvent::Restarted);
                    Stage::Beginning { wants_rows: true }
                }
            }
            (Stage::Listing { cursor, .. }, ClientResponse::Page(page)) if page.complete => {
                events.extend(page.rows.into_iter().map(WatchEvent::Changed));
                match page.cursor {
                    next @ Some(_) => Stage::Listing { cursor: cursor.clone(), page: next },
                    None => Stage::Following { cursor: cursor.clone() },
                }
            }
            // The listing of a single key is one read. A key that was deleted or never written has
            // no event.
            (Stage::Listing { cursor, .. }, ClientResponse::Got(got)) => {
                let object = Object::decode(&got.object).ok()?;
                if !object.is_tombstone_in(self.place.keyspace) && !object.has_only_ledger() {
                    let Place { collection, key, .. } = self.place.clone();
                    let row =
                        Row { collection, key, object: got.object, context: Some(got.context) };
                    events.push(WatchEvent::Changed(row));
                }
                Stage::Following { cursor: cursor.clone() }
            }
            _ => return None,
        };

        if matches!((&self.stage, &stage), (Stage::Listing { .. }, Stage::Following { .. })) {
            events.push(WatchEvent::CaughtUp);
        }
        self.stage = stage;
        Some(events)
    }
}

/// Rows in one request.
const PAGE_ROWS: u32 = 500;

#[cfg(test)]
mod tests {
    use shoal_protocol::client::Page;
    use shoal_protocol::id::KeyspaceId;
    use shoal_protocol::time::Day;
    use shoal_protocol::watch::Changes;

    use super::*;

    fn row(key: &'static str) -> Row {
        Row { collection: "c".into(), key: key.into(), object: Bytes::new(), context: None }
    }

    fn changes(rows: Vec<Row>, cursor: Option<&'static str>) -> ClientResponse {
        ClientResponse::Changes(Changes {
            rows,
            cursor: cursor.map(Into::into),
            horizon: Day::NONE,
            has_more: false,
        })
    }

    fn page(rows: Vec<Row>, cursor: Option<&'static str>, complete: bool) -> ClientResponse {
        ClientResponse::Page(Page {
            rows,
            cursor: cursor.map(Into::into),
            complete,
            horizon: Day::NONE,
            ..Page::default()
        })
    }

    #[test]
    fn existing_content_comes_first_and_no_change_in_between_is_missed() {
        let place = Place { keyspace: KeyspaceId(1), collection: "c".into(), key: Bytes::new() };
        let mut watching = Watching::new(place, true);
        assert_eq!(watching.on_response(changes(vec![], Some("before"))), Some(vec![]));
        assert_eq!(
            watching.on_response(page(vec![row("a")], None, false)),
            None,
            "rows may be missing"
        );
        assert_eq!(
            watching.on_response(page(vec![row("a")], Some("a"), true)),
            Some(vec![WatchEvent::Changed(row("a"))])
        );
        assert!(
            matches!(watching.request(), DataRequest::Scan(scan) if scan.cursor == Some("a".into()))
        );
        let last = vec![WatchEvent::Changed(row("b")), WatchEvent::CaughtUp];
        assert_eq!(watching.on_response(page(vec![row("b")], None, true)), Some(last));
        assert!(
            matches!(watching.request(), DataRequest::Watch(watch) if watch.cursor == Some("before".into()))
        );
        assert!(watching.is_waiting());
    }

    #[test]
    fn an_outdated_cursor_restarts_the_watch_with_all_content() {
        let place = Place { keyspace: KeyspaceId(1), collection: "c".into(), key: Bytes::new() };
        let mut watching = Watching::new(place, false);
        assert_eq!(watching.on_response(changes(vec![], Some("1"))), Some(vec![]));
        assert_eq!(watching.on_response(changes(vec![], None)), Some(vec![WatchEvent::Restarted]));
        assert!(matches!(watching.request(), DataRequest::Watch(watch) if watch.cursor.is_none()));
        assert_eq!(watching.on_response(changes(vec![], Some("2"))), Some(vec![]));
        assert_eq!(
            watching.on_response(page(vec![], None, true)),
            Some(vec![WatchEvent::CaughtUp])
        );
    }
}
