//! Keeps what HTTP requests would otherwise derive from the cluster metadata again and again: the
//! principals of verified tokens, and keyspaces by name.
//!
//! Shape: the whole node has one cache, because a proxy sends the requests of any user on any
//! connection. HTTP tasks read it. The event loop fills it, and empties it when the metadata has
//! changed.
//! Source: docs/design/security.md#access.
//! Invariants: only successes are kept. The event loop still checks each request for expiry and
//! revocation.

use std::net::IpAddr;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use shoal_core::node::Principal;
use shoal_protocol::access::token_hash;
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::time::WallTime;
use shoal_storage::table::Table;

use super::{PresentedCredentials, PresentedToken};

/// The results that hold for one version of the cluster metadata.
#[derive(Default)]
pub(crate) struct MetadataCache {
    entries: RwLock<CacheEntries>,
}

#[derive(Default)]
struct CacheEntries {
    principals: Table<TokenKey, Arc<Principal>>,
    principals_bytes: usize,
    keyspaces: Table<KeyspaceName, KeyspaceInfo>,
}

/// All of a request that its principal depends on.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct TokenKey {
    hash: Option<[u8; 32]>,
    is_private: bool,
    address: Option<IpAddr>,
}

impl MetadataCache {
    /// Empties the cache, because the metadata has changed.
    pub(crate) fn clear(&self) {
        *self.write() = CacheEntries::default();
    }

    /// Marks credentials as verified, if the same ones were verified before and have not expired.
    pub(crate) fn recall(&self, credentials: &PresentedCredentials, now: WallTime) {
        let key = TokenKey::of(&credentials.presented);
        if let Some(principal) = self.read().principals.get(&key)
            && principal.expires_at.is_none_or(|end| now < end)
        {
            let _ = credentials.presented.verdict.set(Ok(Arc::clone(principal)));
        }
    }

    /// Keeps the principal of an HTTP request that was verified just now. A full cache starts
    /// again.
    pub(crate) fn keep_principal(&self, credentials: &PresentedCredentials) {
        let presented = &*credentials.presented;
        let (Some(_), Some(Ok(principal))) = (&presented.permit, presented.verdict.get()) else {
            return;
        };
        // Hash tables can be half empty. The description of a user is shorter than its token.
        let bytes = 2 * size_of::<(TokenKey, Principal)>()
            + principal.name.len()
            + principal.rights.bytes_count()
            + presented.token.as_ref().map_or(0, String::len);

        let key = TokenKey::of(presented);
        let mut entries = self.write();
        if entries.principals_bytes + bytes > PRINCIPALS_BYTES_MAX {
            (entries.principals, entries.principals_bytes) = Default::default();
        }
        entries.principals_bytes += bytes;
        entries.principals.insert(key, Arc::clone(principal));
    }

    /// Returns a keyspace, if it is known and the principal may see it.
    pub(crate) fn keyspace(
        &self,
        principal: &Principal,
        name: &KeyspaceName,
    ) -> Option<KeyspaceInfo> {
        self.read().keyspaces.get(name).filter(|_| principal.rights.reach(name)).cloned()
    }

    pub(crate) fn keep_keyspace(&self, info: KeyspaceInfo) {
        self.write().keyspaces.insert(info.name.clone(), info);
    }

    fn read(&self) -> RwLockReadGuard<'_, CacheEntries> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, CacheEntries> {
        self.entries.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TokenKey {
    fn of(presented: &PresentedToken) -> Self {
        Self {
            hash: presented.token.as_deref().map(token_hash),
            is_private: presented.is_private,
            address: presented.address,
        }
    }
}

/// Most memory for principals. Guess: the tokens of ten thousand users. With less, the cache starts
/// again more often, and each token is then verified again.
const PRINCIPALS_BYTES_MAX: usize = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::TOKEN_BYTES_MAX;
    use crate::limits::connection_limit::ConnectionLimit;

    const END: WallTime = WallTime(9);

    fn presented(token: &str, host: u8, is_private: bool) -> PresentedCredentials {
        let permit = ConnectionLimit::new(1).enter(Some([10, 0, 0, host].into())).map(Arc::new);
        PresentedCredentials::on(permit, Some(token.to_owned()), is_private)
    }

    fn keep(cache: &MetadataCache, token: &str) {
        let credentials = presented(token, 1, true);
        let principal =
            Principal { name: token.to_owned(), expires_at: Some(END), ..Principal::operator() };
        credentials.presented.verdict.set(Ok(Arc::new(principal))).unwrap();
        cache.keep_principal(&credentials);
    }

    #[test]
    fn a_token_is_recalled_on_any_connection_until_it_expires_or_the_metadata_changes() {
        let cache = MetadataCache::default();
        let recalled = |credentials: PresentedCredentials, now| {
            cache.recall(&credentials, now);
            credentials.principal().map(|principal| principal.name.clone())
        };
        keep(&cache, "ada");
        keep(&cache, "bob");
        for name in ["ada", "bob"] {
            assert_eq!(recalled(presented(name, 1, true), WallTime(0)).as_deref(), Some(name));
        }
        for other in
            [presented("eve", 1, true), presented("ada", 2, true), presented("ada", 1, false)]
        {
            assert_eq!(recalled(other, WallTime(0)), None);
        }
        assert_eq!(recalled(presented("ada", 1, true), END), None);
        cache.clear();
        assert_eq!(recalled(presented("ada", 1, true), WallTime(0)), None);
    }

    #[test]
    fn many_tokens_take_bounded_memory() {
        let cache = MetadataCache::default();
        let count = PRINCIPALS_BYTES_MAX / TOKEN_BYTES_MAX;
        for number in 0..count {
            keep(&cache, &format!("{number}{}", "a".repeat(TOKEN_BYTES_MAX)));
        }
        assert!(cache.read().principals.len() < count / 2);
    }
}
