//! `shoal watch`: prints a line for every change until it is stopped.

use std::pin::pin;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use serde_json::json;
use shoal_client::{Client, KeyspaceLayout, Row, View, Watch, WatchEvent, WatchFrom};
use shoal_protocol::address::{decode_part, encode_part};

use super::connect::Connect;
use super::failure::Failure;
use super::keyspace;
use super::output::{Output, note};
use super::signals::stop_ordered;
use super::value::plain_view;
use crate::host::record;

/// Print the new content of each key that changes, one line each, until ctrl-C.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// KEYSPACE/COLLECTION, KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_name = "KEYSPACE/COLLECTION[/KEY]", value_parser = scope)]
    scope: WatchAddress,
    /// Start with the next change, or with the current content.
    #[arg(long, value_enum, default_value = "now")]
    from: Begin,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Begin {
    Now,
    Current,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct WatchAddress {
    keyspace: String,
    /// A collection, or a key in a keyspace without collections.
    first: Bytes,
    key: Option<Bytes>,
}

pub(super) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let mut changes = args.watch(&client).await?;
    let mut stop = pin!(stop_ordered());
    loop {
        let event = match select(changes.next(), stop.as_mut()).await {
            Either::Left((Some(event), _)) => event?,
            Either::Left((None, _)) | Either::Right(_) => return Ok(()),
        };
        match event {
            WatchEvent::Changed(row) => print(&row, out)?,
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
        let from = match self.from {
            Begin::Now => WatchFrom::Now,
            Begin::Current => WatchFrom::Current,
        };
        let keyspace = client.keyspace(keyspace).await?;
        Ok(match (keyspace.info().spec.layout, key) {
            (KeyspaceLayout::Key, None) => keyspace.key(first.clone())?.watch(from).await?,
            // In a keyspace without collections, this fails with a fitting error.
            (KeyspaceLayout::Collection | KeyspaceLayout::Key, Some(key)) => {
                keyspace.collection(first.clone())?.key(key.clone())?.watch(from).await?
            }
            (KeyspaceLayout::Collection, None) => keyspace.collection(first.clone())?.watch(from).await?,
        })
    }
}

fn print(row: &Row, out: &mut Output) -> Result<(), Failure> {
    let view = row.view.as_ref().unwrap_or(&View::Absent);
    if out.is_json() {
        if *view == View::Absent {
            return out.line(record::deleted(&row.collection, &row.key)?);
        }
        return record::lines(&row.collection, &row.key, view)?.iter().try_for_each(|line| out.line(line));
    }
    let name = encode_part(&row.key);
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
        (Some(first), key, None) if !first.is_empty() && key != Some("") => {
            Ok(WatchAddress { keyspace, first: decode_part(first).into(), key: key.map(|key| decode_part(key).into()) })
        }
        _ => Err("KEYSPACE/COLLECTION, KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_scope_is_a_collection_or_a_key() {
        let part = |text: &'static str| Bytes::from_static(text.as_bytes());
        let scoped = |first, key| Ok(WatchAddress { keyspace: "app".into(), first, key });
        assert_eq!(scope("app/chat%2F42"), scoped(part("chat/42"), None));
        assert_eq!(scope("app/users/ada"), scoped(part("users"), Some(part("ada"))));
        for wrong in ["", "app", "app/", "app/a/", "app//b", "app/a/b/c"] {
            assert!(scope(wrong).is_err(), "{wrong}");
        }
    }
}
