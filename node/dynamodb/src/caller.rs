//! Callers: what the gateway does in the cluster, with the token of one access key.
//!
//! Shape: each token has its own client, cache of tables and queues of items. So the nodes apply
//! its grants and quotas to all that is done for it, and no caller sees what another has read.
//! Invariant: the gateway has no rights of its own.

mod expiry_rewrite;
mod item_queues;
mod pages;
mod streams;
mod tables;
mod transactions;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use shoal_client::Client;
use shoal_protocol::id::KeyspaceId;
use tokio::sync::OnceCell;

use self::item_queues::ItemQueues;
pub(crate) use self::pages::{ItemPage, PageRequest, PageSource, Segment};
pub(crate) use self::streams::ItemRecord;
pub(crate) use self::tables::Table;
use self::tables::TableCache;
pub(crate) use self::transactions::{RequestToken, canceled};
pub(crate) use self::writes::{ItemChange, ItemWrite, Mutation};
use crate::error::Result;

/// The cluster that a gateway serves.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// Its URL, `shoal://…`.
    pub url: String,
    /// Whether DeleteTable frees a keyspace at once. Otherwise it can be brought back for a day.
    pub purges_deleted_tables: bool,
}

/// The callers that have used the gateway lately.
pub(crate) struct Callers {
    shared: Arc<Shared>,
    /// By token; `None` in a gateway that needs none.
    known: Mutex<BTreeMap<Option<String>, KnownCaller>>,
    has_reached_cluster: AtomicBool,
}

/// What all callers of a gateway have in common.
struct Shared {
    settings: ClusterSettings,
    /// Counts this gateway's changes of tables, each of which outdates all caches.
    table_changes_count: AtomicU64,
}

struct KnownCaller {
    /// Empty while the first request connects.
    caller: Arc<OnceCell<Arc<Caller>>>,
    used_at: Instant,
}

/// The holder of one token.
pub(crate) struct Caller {
    pub(crate) client: Client,
    shared: Arc<Shared>,
    /// Derived from the token. It hashes the tokens of the caller's transactions.
    hash_key: [u8; 32],
    tables: TableCache,
    queues: ItemQueues,
    /// When the caller has last tried to continue the stalled rewrite of each table, in Unix
    /// milliseconds.
    resumed_rewrites: Mutex<BTreeMap<KeyspaceId, u64>>,
    /// The rewrites that the caller works on, each with the time of its change.
    running_rewrites: Mutex<BTreeSet<(KeyspaceId, u64)>>,
}

impl Callers {
    pub(crate) fn new(settings: ClusterSettings) -> Self {
        Self {
            shared: Arc::new(Shared { settings, table_changes_count: AtomicU64::new(0) }),
            known: Mutex::default(),
            has_reached_cluster: AtomicBool::new(false),
        }
    }

    /// Returns the caller with this token, and connects it if it is new.
    pub(crate) async fn of(&self, token: Option<String>) -> Result<Arc<Caller>> {
        let cell = {
            let mut known = locked(&self.known);
            let now = Instant::now();
            let entry = known.entry(token.clone());
            let entry =
                entry.or_insert_with(|| KnownCaller { caller: Arc::default(), used_at: now });
            entry.used_at = now;
            if let Some(caller) = entry.caller.get() {
                return Ok(Arc::clone(caller));
            }
            Arc::clone(&entry.caller)
        };

        let connected = cell.get_or_try_init(|| self.connect(token.as_deref())).await.cloned();
        drop(cell);
        self.forget_some();
        Ok(connected?)
    }

    /// Returns whether a node has ever responded, if only with a refusal.
    pub(crate) async fn has_reached_cluster(&self) -> bool {
        if !self.has_reached_cluster.load(Ordering::Relaxed) {
            _ = self.connect(None).await;
        }
        self.has_reached_cluster.load(Ordering::Relaxed)
    }

    async fn connect(&self, token: Option<&str>) -> Result<Arc<Caller>, shoal_client::Error> {
        // A table that is created again can have other keys, so handles must not follow its name.
        let mut builder =
            Client::builder().deadline(CALL_TIME_MAX).software(SOFTWARE).pin_keyspaces();
        if let Some(token) = token {
            builder = builder.access_token(token);
        }
        let connected = Box::pin(builder.connect(&self.shared.settings.url)).await;
        if matches!(connected, Ok(_) | Err(shoal_client::Error::Request(_))) {
            self.has_reached_cluster.store(true, Ordering::Relaxed);
        }

        let token = token.unwrap_or_default().as_bytes();
        Ok(Arc::new(Caller {
            client: connected?,
            shared: Arc::clone(&self.shared),
            hash_key: blake3::derive_key("shoal dynamodb request tokens", token),
            tables: TableCache::default(),
            queues: ItemQueues::default(),
            resumed_rewrites: Mutex::default(),
            running_rewrites: Mutex::default(),
        }))
    }

    /// Forgets the callers that have failed to connect, and beyond the limit the one that has been
    /// idle for longest. Its requests go on, and its client closes after the last one.
    fn forget_some(&self) {
        let mut known = locked(&self.known);
        known.retain(|_, each| each.caller.initialized() || Arc::strong_count(&each.caller) > 1);
        if known.len() > CALLERS_COUNT_MAX {
            let idlest = known.iter().min_by_key(|(_, each)| each.used_at);
            if let Some(token) = idlest.map(|(token, _)| token.clone()) {
                known.remove(&token);
            }
        }
    }
}

/// Locks a mutex. No code panics between two changes of what one protects.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The deadline of each call to the cluster. It is no setting, because a gateway that changes a
/// TTL must know how long the writes of all others can take.
const CALL_TIME_MAX: Duration = Duration::from_secs(10);
/// Each has a connection to each node. Further tokens work, but connect again more often.
const CALLERS_COUNT_MAX: usize = 256;
const SOFTWARE: &str = concat!("shoal-dynamodb/", env!("CARGO_PKG_VERSION"));
