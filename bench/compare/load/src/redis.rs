//! A client for Redis. A put is a SET followed by a WAIT for one replica; both are sent together.

use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;

use crate::Outcome;

/// A connection to the primary. It cannot be shared, because a WAIT delays all later commands.
#[derive(Clone)]
pub struct Primary(MultiplexedConnection);

impl Primary {
    /// Connects to `host:port`.
    pub async fn connect(address: &str) -> Outcome<Self> {
        let client = redis::Client::open(format!("redis://{address}/"))?;
        Ok(Self(client.get_multiplexed_async_connection().await?))
    }

    /// Writes a value. Returns when a replica has received it, too.
    pub async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Outcome<()> {
        let mut both = redis::pipe();
        both.set(key, value).ignore().cmd("WAIT").arg(1).arg(0);
        let (replicas_count,): (u32,) = both.query_async(&mut self.0).await?;
        if replicas_count == 0 { Err("no replica has it".into()) } else { Ok(()) }
    }

    /// Reads a value. Returns whether there is one.
    pub async fn get(&mut self, key: Vec<u8>) -> Outcome<bool> {
        let value: Option<Vec<u8>> = self.0.get(key).await?;
        Ok(value.is_some())
    }
}
