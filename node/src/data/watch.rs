//! `shoal watch`: prints a line for every change until it is stopped.
//!
//! Invariant: the position in the file of `--resume` never passes a change that was not written to standard output.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::pin::pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use serde_json::json;
use shoal_client::{Client, KeyspaceLayout, Row, View, Watch, WatchEvent, WatchFrom};
use shoal_protocol::address::{decode_part, encode_part};
use shoal_server::json::record;
use shoal_server::os::private_files;
use tokio::time::timeout;

use crate::cluster::keyspace;
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note};
use crate::terminal::signals::stop_ordered;
use crate::terminal::value::plain_view;

/// Print the new content of each key that changes, one line each, until ctrl-C.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KEYSPACE, KEYSPACE/COLLECTION, KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_name = "KEYSPACE[/COLLECTION][/KEY]", value_parser = scope)]
    scope: WatchAddress,
    /// Start with the next change, or with the current content.
    #[arg(long, value_enum, default_value = "now")]
    from: Begin,
    /// Keep the position in this file. If the file exists, continue there instead of --from; the last changes may be
    /// printed again.
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Begin {
    Now,
    Current,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct WatchAddress {
    keyspace: String,
    /// A collection, or a key in a keyspace without collections; `None` for the whole keyspace.
    first: Option<Bytes>,
    key: Option<Bytes>,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let mut changes = args.watch(&client).await?;
    let mut stop = pin!(stop_ordered());
    args.store_position(&changes)?;
    let mut stored_at = Instant::now();
    loop {
        if stored_at.elapsed() >= STORE_EVERY {
            args.store_position(&changes)?;
            stored_at = Instant::now();
        }
        let next = timeout(STORE_EVERY, select(changes.next(), stop.as_mut())).await;
        let event = match next {
            Ok(Either::Left((Some(event), _))) => event?,
            Ok(Either::Left((None, _)) | Either::Right(_)) => return args.store_position(&changes),
            Err(_) => continue,
        };
        match event {
            WatchEvent::Changed(row) => print(&row, args.scope.first.is_none(), out)?,
            WatchEvent::CaughtUp if out.is_json() => out.document(&json!({ "caught_up": true }))?,
            WatchEvent::CaughtUp => note("note: end of the current content; changes follow"),
            WatchEvent::Restarted if out.is_json() => out.document(&json!({ "restarted": true }))?,
            WatchEvent::Restarted => note("note: changes may have been missed; the current content follows"),
        }
        out.flush()?;
    }
}

impl Args {
    async fn watch(&self, client: &Client) -> Result<Watch, Failure> {
        let WatchAddress { keyspace, first, key } = &self.scope;
        let from = self.stored_position()?.unwrap_or(match self.from {
            Begin::Now => WatchFrom::Now,
            Begin::Current => WatchFrom::Current,
        });
        let keyspace = client.keyspace(keyspace).await?;
        let Some(first) = first else { return Ok(keyspace.watch(from).await?) };
        Ok(match (keyspace.info().spec.layout, key) {
            (KeyspaceLayout::Key, None) => keyspace.key(first.clone())?.watch(from).await?,
            // In a keyspace without collections, this fails with a fitting error.
            (KeyspaceLayout::Collection | KeyspaceLayout::Key, Some(key)) => {
                keyspace.collection(first.clone())?.key(key.clone())?.watch(from).await?
            }
            (KeyspaceLayout::Collection, None) => keyspace.collection(first.clone())?.watch(from).await?,
        })
    }

    fn stored_position(&self) -> Result<Option<WatchFrom>, Failure> {
        let Some(path) = &self.resume else { return Ok(None) };
        let text = match std::fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| Failure::file(path, &error))?,
        };
        let cursor =
            text.parse().map_err(|_| Failure::usage(format!("{} is not the position of a watch", path.display())))?;
        Ok(Some(WatchFrom::Cursor(cursor)))
    }

    fn store_position(&self, changes: &Watch) -> Result<(), Failure> {
        let Some(path) = &self.resume else { return Ok(()) };
        private_files::replace(path, changes.cursor().to_string().as_bytes())
            .map_err(|error| Failure::file(path, &error))
    }
}

fn print(row: &Row, names_collection: bool, out: &mut Output) -> Result<(), Failure> {
    let view = row.view.as_ref().unwrap_or(&View::Absent);
    if out.is_json() {
        if *view == View::Absent {
            return out.line(record::deleted(&row.collection, &row.key)?);
        }
        return record::lines(&row.collection, &row.key, view)?.iter().try_for_each(|line| out.line(line));
    }
    let mut name = encode_part(&row.key);
    if names_collection && !row.collection.is_empty() {
        name = format!("{}/{name}", encode_part(&row.collection));
    }
    if *view == View::Absent {
        return out.line(format_args!("{name}\t(deleted)"));
    }
    out.line(format_args!("{name}\t{}", plain_view(view).replace('\n', "\t")))
}

fn scope(text: &str) -> Result<WatchAddress, String> {
    let mut parts = text.split('/');
    let (keyspace, first, key) = (parts.next().unwrap_or_default(), parts.next(), parts.next());
    let keyspace = keyspace::name(keyspace)?.to_string();
    match (first, key, parts.next()) {
        (first, key, None) if first != Some("") && key != Some("") => {
            let decoded = |part| Bytes::from(decode_part(part));
            Ok(WatchAddress { keyspace, first: first.map(decoded), key: key.map(decoded) })
        }
        _ => Err("KEYSPACE, KEYSPACE/COLLECTION, KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY".into()),
    }
}

/// How often the position is stored.
const STORE_EVERY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_scope_is_a_keyspace_a_collection_or_a_key() {
        let part = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
        let scoped = |first, key| Ok(WatchAddress { keyspace: "app".into(), first, key });
        assert_eq!(scope("app/chat%2F42"), scoped(part("chat/42"), None));
        assert_eq!(scope("app/users/ada"), scoped(part("users"), part("ada")));
        assert_eq!(scope("app"), scoped(None, None));
        for wrong in ["", "app/", "app/a/", "app//b", "app/a/b/c"] {
            assert!(scope(wrong).is_err(), "{wrong}");
        }
    }
}
