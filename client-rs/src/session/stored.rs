//! A stored session: the command line keeps it in a file between two processes, the browser client
//! in its database.
//!
//! Rule: only one process may use a stored session at a time. It must remove the session from the
//! store before the first operation, and store the new state at the end. If the process dies in
//! between, there is no stored session, and the next process requests a new one. So no dot is used
//! twice and no total is lost.
//! Shape: a version byte, then MessagePack.

use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::client::SessionGrant;
use shoal_protocol::codec;
use shoal_protocol::object::Path;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Hlc;

use super::ahead::Ahead;
use super::chain::{Chain, StoredChain};
use super::totals::{Running, TotalsTable};
use super::{Open, Session};

/// A suspended session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSession {
    grant: SessionGrant,
    last_dot: u64,
    hlc: Hlc,
    totals: Vec<((Place, Path), Running)>,
    /// Operations without a verdict (applied, refused or unknown), by dot.
    open: Vec<(u64, Open)>,
    ahead: Ahead,
    chain: StoredChain,
}

/// The bytes are not a stored session. Use a new session.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a stored session: {reason}")]
pub struct StoredSessionError {
    reason: String,
}

impl StoredSession {
    pub(super) fn of(session: Session) -> Self {
        Self {
            grant: session.grant,
            last_dot: session.last_dot,
            hlc: session.hlc,
            totals: session.totals.into_parts(),
            open: session.open.into_iter().collect(),
            ahead: session.ahead,
            chain: session.chain.into_stored(),
        }
    }

    /// Returns the session with its open operations. Only for a caller that stored all bound
    /// operations as well and continues to send them.
    #[must_use]
    pub fn reopen(mut self) -> Session {
        let open: SortedMap<u64, Open> = std::mem::take(&mut self.open).into_iter().collect();
        let counting =
            open.values().filter(|open| open.counting).map(|open| open.place.clone()).collect();
        Session { open, counting, ..self.resume() }
    }

    /// Returns the session. The verdict of open operations is unknown.
    #[must_use]
    pub fn resume(self) -> Session {
        Session {
            last_dot: self.last_dot,
            hlc: self.hlc,
            ahead: self.ahead,
            chain: Chain::from_stored(self.grant, self.chain),
            totals: TotalsTable::from_parts(self.totals),
            ..Session::new(self.grant)
        }
    }

    /// Encodes the session for a file. The bytes contain the session's proof, so keep the file
    /// private.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&codec::encode(self));
        bytes
    }

    /// Decodes the bytes from `encode`.
    ///
    /// # Errors
    /// The bytes are invalid or have an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoredSessionError> {
        match bytes.split_first() {
            Some((&VERSION, rest)) => codec::decode(rest)
                .map_err(|error| StoredSessionError { reason: error.to_string() }),
            Some((version, _)) => {
                Err(StoredSessionError { reason: format!("unknown version {version}") })
            }
            None => Err(StoredSessionError { reason: "empty".into() }),
        }
    }
}

const VERSION: u8 = 3;
