//! `shoal ls`: lists keyspaces, the collections of a keyspace, or the keys of a collection.

use bytes::Bytes;
use futures_util::StreamExt;
use indicatif::HumanBytes;
use shoal_client::{CollectionList, KeyspaceLayout, Scan, View};
use shoal_protocol::address::{KeyspaceName, decode_part, encode_part};
use shoal_server::json::record::{self, CollectionDocument};

use super::rows::{complete, lacks_root};
use crate::cluster::keyspace;
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note};

/// List keyspaces, collections with their sizes, or keys.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Without it, the keyspaces. KEYSPACE: its collections, which are read to count them; with
    /// layout `key`, its keys. KEYSPACE/COLLECTION: the keys of the collection.
    #[arg(value_name = "KEYSPACE[/COLLECTION]", value_parser = scope)]
    scope: Option<ListedScope>,
    /// List the collection and those below it with their sizes, instead of its keys.
    #[arg(long, requires = "scope")]
    below: bool,
    /// Only collections or keys with this prefix (percent-encoded).
    #[arg(long, requires = "scope")]
    prefix: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ListedScope {
    keyspace: KeyspaceName,
    collection: Option<Bytes>,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let Some(scope) = args.scope else {
        return keyspace::run(keyspace::Command::List { dropped: false }, connect, out).await;
    };
    let keyspace = connect.open().await?.keyspace(scope.keyspace.as_str()).await?;
    let prefix = decode_part(&args.prefix.unwrap_or_default());
    match (scope.collection, keyspace.info().spec.layout) {
        (Some(root), _) if args.below => {
            collections(&keyspace.collection(root)?.below().collections(prefix).await?, out)
        }
        (None, _) if args.below => Err(lacks_root()),
        (Some(collection), _) => {
            keys(keyspace.collection(collection)?.scan().prefix(prefix), out).await
        }
        (None, KeyspaceLayout::Key) => keys(keyspace.scan().prefix(prefix), out).await,
        (None, KeyspaceLayout::Collection) => {
            collections(&keyspace.collections(prefix).await?, out)
        }
    }
}

fn collections(list: &CollectionList, out: &mut Output) -> Result<(), Failure> {
    if out.is_json() {
        list.collections
            .iter()
            .try_for_each(|size| out.document(&CollectionDocument::from(size)))?;
    } else if list.collections.is_empty() {
        note("note: no collections");
    } else {
        let mut table = vec![["COLLECTION", "KEYS", "SIZE"].map(str::to_owned).to_vec()];
        for size in &list.collections {
            table.push(vec![
                encode_part(&size.name),
                size.keys.to_string(),
                HumanBytes(size.bytes).to_string(),
            ]);
        }
        out.table(&table)?;
    }
    complete(list.complete, false, out)
}

async fn keys(scan: Scan, out: &mut Output) -> Result<(), Failure> {
    let mut rows = scan.keys_only().rows();
    while let Some(row) = rows.next().await {
        let row = row?;
        if out.is_json() {
            record::lines(&row.collection, &row.key, &View::Absent)
                .iter()
                .try_for_each(|line| out.json(line))?;
        } else {
            out.line(encode_part(&row.key))?;
        }
    }
    complete(rows.is_complete(), false, out)
}

fn scope(text: &str) -> Result<ListedScope, String> {
    let text = text.strip_suffix('/').unwrap_or(text);
    let (name, collection) =
        text.split_once('/').map_or((text, None), |(name, rest)| (name, Some(rest)));
    if collection.is_some_and(|collection| collection.is_empty() || collection.contains('/')) {
        return Err("expected KEYSPACE or KEYSPACE/COLLECTION; --prefix selects keys".into());
    }
    Ok(ListedScope {
        keyspace: keyspace::name(name)?,
        collection: collection.map(|name| decode_part(name).into()),
    })
}
