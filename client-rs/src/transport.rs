//! Connections to nodes, independent of the transport protocol.
//!
//! Shape: `Dial` creates a byte stream, `Connection` sends many requests over it, `Pool` keeps
//! connections to several nodes and knows which of them respond, `RouteTable` knows which nodes
//! hold a key. QUIC is one implementation of `Dial`; the tests have another.

mod attempt_state;
mod clock;
mod connection;
mod dial;
mod pool;
mod regions;
mod routes;
mod tokens;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) use attempt_state::AttemptState;
pub(crate) use clock::{Clock, wall};
pub(crate) use connection::Connection;
pub(crate) use dial::{Dial, DialError, Dialing, NetworkPath, Stream};
pub(crate) use pool::{HelloFields, Pool, Target, TraceSource};
pub(crate) use regions::RegionOrder;
pub(crate) use routes::{Candidates, RouteTable};
pub(crate) use tokens::{Fetching, TokenSource, Tokens};

/// Locks a mutex, also after a panic of another thread. Its state is consistent after every
/// statement.
pub(crate) fn locked<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
