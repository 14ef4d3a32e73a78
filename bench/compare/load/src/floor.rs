//! A client for the floor, the bare replicated store in `../floor`.

use bare_store::link::Link;
use bare_store::node::{Request, Response};
use bare_store::quic;

use crate::Outcome;

/// A connection to a node. Clones share it.
#[derive(Clone)]
pub struct Node(Link);

impl Node {
    /// Connects to `host:port`.
    pub async fn connect(address: &str) -> Outcome<Self> {
        let endpoint = quic::endpoint(([127, 0, 0, 1], 0).into())?;
        Ok(Self(Link::connect(&endpoint, address.parse()?).await?))
    }

    /// Writes a value. Returns when two nodes have synced it.
    pub async fn put(&self, key: Vec<u8>, value: Vec<u8>) -> Outcome<()> {
        self.0.send(&Request::Put { key: key.into(), value: value.into() }).await?;
        Ok(())
    }

    /// Reads a value. Returns whether there is one.
    pub async fn get(&self, key: Vec<u8>) -> Outcome<bool> {
        let response = self.0.send(&Request::Get { key: key.into() }).await?;
        Ok(matches!(response, Response::Value(Some(_))))
    }
}
