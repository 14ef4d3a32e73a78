//! A client for PostgreSQL: one table of keys and values, and three prepared statements.
//!
//! Each statement is a transaction of its own, and takes one round trip.

use std::rc::Rc;

use tokio_postgres::{Client, NoTls, Statement};

use crate::Outcome;

/// A connection to the primary. It is not shared, because its server process runs one statement at
/// a time.
#[derive(Clone)]
pub struct Backend {
    client: Rc<Client>,
    put: Statement,
    get: Statement,
    scan: Statement,
}

impl Backend {
    /// Connects to `host:port`. The table `bench` must exist.
    pub async fn connect(address: &str) -> Outcome<Self> {
        let (client, connection) =
            tokio_postgres::connect(&format!("postgres://bench@{address}/postgres"), NoTls).await?;
        tokio::task::spawn_local(async move {
            // If the connection fails, all open statements fail and report the error.
            let _ = connection.await;
        });
        let put = client
            .prepare("INSERT INTO bench VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = $2")
            .await?;
        let get = client.prepare("SELECT value FROM bench WHERE key = $1").await?;
        let scan =
            client.prepare("SELECT * FROM bench WHERE key >= $1 ORDER BY key LIMIT $2").await?;
        Ok(Self { client: Rc::new(client), put, get, scan })
    }

    /// Writes a value. Returns when it is on the disks of the primary and of one standby.
    pub async fn put(&self, key: Vec<u8>, value: Vec<u8>) -> Outcome<()> {
        self.client.execute(&self.put, &[&key, &value]).await?;
        Ok(())
    }

    /// Reads a value. Returns whether there is one.
    pub async fn get(&self, key: Vec<u8>) -> Outcome<bool> {
        Ok(self.client.query_opt(&self.get, &[&key]).await?.is_some())
    }

    /// Reads `limit` values from a key on. Returns whether there is any.
    pub async fn scan(&self, from: Vec<u8>, limit: u32) -> Outcome<bool> {
        Ok(!self.client.query(&self.scan, &[&from, &i64::from(limit)]).await?.is_empty())
    }
}
