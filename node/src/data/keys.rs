//! Keys of any type: `get`, `put`, `del`, `scan`, `count`.
//!
//! In a keyspace with siblings, `put` and `del` read first and print what they replace. They replace exactly
//! what they read; a concurrent write stays as a sibling. With `--blind`, a put does not read and adds a
//! sibling.

use futures_util::StreamExt;
use shoal_client::value::latest_expiry;
use shoal_client::{Change, Client, Cursor, Scan, Snapshot, nested};
use shoal_protocol::address::{Address, decode_part, encode_part};
use shoal_protocol::client::Written;
use shoal_protocol::object::{Conflict, Operation, TypeTag, Value, View};
use shoal_server::json::record;
use shoal_server::json::reports::is_weak;

use super::conditional::{self, ConditionArgs};
use super::target::{AckArgs, Target, print_written};
use crate::connection::{Connect, address};
use crate::terminal::failure::{Failure, INCOMPLETE, to_write};
use crate::terminal::output::{Output, excerpt, note};
use crate::terminal::value::{ValueArgs, plain_view};

/// Read a key of any type.
#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    target: Target,
    /// Replies to wait for [default: the keyspace's].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    r: Option<u8>,
}

/// Write a register.
#[derive(Debug, clap::Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) value: ValueArgs,
    /// Do not read first; in a keyspace with siblings this adds a sibling.
    #[arg(long, conflicts_with = "keep_expiry")]
    pub(crate) blind: bool,
    #[command(flatten)]
    pub(crate) acks: AckArgs,
    /// Only if the key is absent. Needs a consistent keyspace.
    #[arg(long, conflicts_with = "if_version")]
    pub(crate) if_absent: bool,
    #[command(flatten)]
    pub(crate) conditions: ConditionArgs,
}

/// Delete the content of a key, of any type.
#[derive(Debug, clap::Args)]
pub(crate) struct DelArgs {
    /// KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_parser = address)]
    address: Address,
    /// Do not print what is deleted, and write a deletion even if the key is absent.
    #[arg(long)]
    blind: bool,
    #[command(flatten)]
    acks: AckArgs,
    #[command(flatten)]
    conditions: ConditionArgs,
}

/// Print the rows of a collection in key order, or those of a whole keyspace in no particular order.
#[derive(Debug, clap::Args)]
pub(crate) struct ScanArgs {
    #[command(flatten)]
    rows: RowsArgs,
    /// Print at most this many rows.
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// Print from the last key to the first.
    #[arg(long)]
    reverse: bool,
    /// Print only the keys.
    #[arg(long)]
    keys: bool,
    /// Continue after an earlier scan of the same rows, which had a --limit and printed this cursor.
    #[arg(long)]
    cursor: Option<Cursor>,
}

/// Count the rows of a collection or keyspace.
#[derive(Debug, clap::Args)]
pub(crate) struct CountArgs {
    #[command(flatten)]
    rows: RowsArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RowsArgs {
    /// KEYSPACE/COLLECTION or KEYSPACE
    #[arg(value_name = "KEYSPACE[/COLLECTION]", value_parser = scope)]
    scope: ScanAddress,
    /// Only keys with this prefix (percent-encoded).
    #[arg(long)]
    prefix: Option<String>,
    /// Replies to wait for [default: the keyspace's].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    r: Option<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ScanAddress {
    keyspace: String,
    collection: Option<Vec<u8>>,
}

pub(crate) async fn get(args: GetArgs, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let mut key = connect.open().await?.key(&args.target.address).await?;
    if let Some(r) = args.r {
        key = key.r(r);
    }
    let snapshot = key.read().await?;
    if snapshot.is_weak() {
        note("note: --r is lower than the keyspace requires; a newer value may exist");
    }
    args.target.print(&snapshot, out)
}

pub(crate) async fn put(args: PutArgs, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let value = args.value.read()?;
    let put = async |client| {
        let Some(key) = args.conditions.key(&client, &args.target.address, args.if_absent).await? else {
            return print_written(&args.target.address, &put_value(&client, &args, value).await?, out);
        };
        if !args.target.path.is_empty() || args.acks.is_given() || args.value.expires() {
            return Err(Failure::usage(
                "a consistent keyspace has no maps, and takes neither --w, --sloppy nor --expires-in",
            ));
        }
        conditional::apply(&key, Change::Put { value, condition: args.conditions.condition(args.if_absent) }, out).await
    };
    connect.in_session(put).await.map_err(to_write)
}

async fn put_value(client: &Client, args: &PutArgs, value: Value) -> Result<Written, Failure> {
    let target = &args.target;
    let key = args.value.expiring(args.acks.of(client.key(&target.address).await?));
    let operation = match (target.conflict(client).await?, args.blind) {
        (Conflict::Lww | Conflict::DeleteWins, true) | (Conflict::Refuse, _) => Operation::Put { value },
        // A write that has observed another one replaces it, whatever the clocks show.
        (Conflict::Lww | Conflict::DeleteWins, false) => {
            let snapshot = key.read().await?;
            let value = replacement(args, &snapshot, value)?;
            return Ok(snapshot.operate(target.wrap(Operation::Put { value })).await?);
        }
        (Conflict::Siblings, true) => Operation::AddSibling { value },
        (Conflict::Siblings, false) => {
            let snapshot = key.read().await?;
            let there = nested::only(target.views(&snapshot)?, TypeTag::Register)?;
            let value = replacement(args, &snapshot, value)?;
            let written = snapshot.operate(target.wrap(Operation::Replace { value })).await?;
            there.iter().for_each(|view| note_removed_content("replaces", view));
            return Ok(written);
        }
    };
    Ok(key.operate(target.wrap(operation)).await?)
}

/// Returns `value`, with the expiry of the values that were read if it is to be kept.
fn replacement(args: &PutArgs, read: &Snapshot, mut value: Value) -> Result<Value, Failure> {
    if args.value.keep_expiry
        && let Some(View::Register { values }) = nested::only(args.target.views(read)?, TypeTag::Register)?
    {
        value.expires_at = latest_expiry(&values);
    }
    Ok(value)
}

pub(crate) async fn del(args: DelArgs, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let delete = async |client| {
        if let Some(key) = args.conditions.key(&client, &args.address, false).await? {
            if args.acks.is_given() {
                return Err(Failure::usage("a consistent keyspace takes neither --w nor --sloppy"));
            }
            return conditional::apply(&key, Change::Delete { condition: args.conditions.condition(false) }, out).await;
        }

        match delete(&client, &args).await? {
            Some(written) => print_written(&args.address, &written, out),
            None if out.is_json() => {
                out.document(&serde_json::json!({ "address": args.address.to_string(), "acks": null }))
            }
            None => Ok(()),
        }
    };
    connect.in_session(delete).await.map_err(to_write)
}

async fn delete(client: &Client, args: &DelArgs) -> Result<Option<Written>, Failure> {
    let key = args.acks.of(client.key(&args.address).await?);
    if args.blind {
        return Ok(Some(key.delete().await?));
    }
    let snapshot = key.read().await?;
    if snapshot.is_absent() {
        note(format_args!("note: {} is absent", args.address));
        return Ok(None);
    }
    note_removed_content("deletes", snapshot.view());
    match snapshot.delete().await {
        // The user has not seen that read, and wants the key gone.
        Err(error) if error.code() == "counter_changed" => Ok(Some(key.delete().await?)),
        verdict => Ok(Some(verdict?)),
    }
}

pub(crate) async fn scan(args: ScanArgs, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let (mut scan, is_weak) = args.rows.scan(&client).await?;
    scan = if args.reverse { scan.reverse() } else { scan };
    scan = if args.keys { scan.keys_only() } else { scan };
    scan = args.limit.map_or(scan.clone(), |limit| scan.limit(limit));
    scan = args.cursor.map_or(scan.clone(), |cursor| scan.from_cursor(cursor));

    let whole_keyspace = args.rows.scope.collection.is_none();
    let mut rows = scan.rows();
    while let Some(row) = rows.next().await {
        let row = row?;
        if out.is_json() {
            let view = row.view.unwrap_or(View::Absent);
            record::lines(&row.collection, &row.key, &view)?.iter().try_for_each(|line| out.line(line))?;
            continue;
        }

        let mut name = encode_part(&row.key);
        if whole_keyspace && !row.collection.is_empty() {
            name = format!("{}/{name}", encode_part(&row.collection));
        }
        match row.view {
            Some(view) => out.line(format_args!("{name}\t{}", plain_view(&view).replace('\n', "\t")))?,
            None => out.line(name)?,
        }
    }

    if let (Some(cursor), Some(_)) = (rows.cursor(), args.limit) {
        note(format_args!("note: there may be more rows; continue with --cursor {cursor}"));
    }
    complete(rows.is_complete(), is_weak, out)
}

pub(crate) async fn count(args: CountArgs, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let (scan, is_weak) = args.rows.scan(&client).await?;
    let count = scan.count().await?;
    if out.is_json() {
        out.document(&serde_json::json!({ "rows": count.rows, "complete": count.complete && !is_weak }))?;
    } else {
        out.line(count.rows)?;
    }
    complete(count.complete, is_weak, out)
}

impl RowsArgs {
    /// Prepares the scan, and returns whether `--r` is lower than the keyspace requires.
    pub(crate) async fn scan(&self, client: &Client) -> Result<(Scan, bool), Failure> {
        let keyspace = client.keyspace(&self.scope.keyspace).await?;
        let mut scan = match &self.scope.collection {
            Some(collection) => keyspace.collection(collection.clone())?.scan(),
            None => keyspace.scan(),
        };
        if let Some(prefix) = &self.prefix {
            scan = scan.prefix(decode_part(prefix));
        }
        let is_weak = is_weak(self.r, keyspace.info().spec.class);
        Ok((self.r.map_or(scan.clone(), |r| scan.r(r)), is_weak))
    }
}

fn note_removed_content(verb: &str, view: &View) {
    let shown = excerpt(&plain_view(view), EXCERPT_CHARS);
    match view {
        View::Absent => {}
        View::Register { values } if values.len() > 1 => {
            note(format_args!("note: {verb} {} siblings: {shown}", values.len()));
        }
        View::Conflict(views) => note(format_args!("note: {verb} {} live types: {shown}", views.len())),
        View::Register { .. } | View::Flag(_) | View::Set(_) | View::Counter(_) | View::Map(_) => {
            note(format_args!("note: {verb} {shown}"));
        }
    }
}

/// Reports whether rows may be missing. This is only a note, not an error, if the command asked for it with a
/// low `--r` (`is_weak`).
pub(crate) fn complete(is_complete: bool, is_weak: bool, out: &mut Output) -> Result<(), Failure> {
    out.flush()?;
    if is_weak {
        note("note: --r is lower than the keyspace requires; the newest rows may be missing");
    }
    let reason = "too few replicas responded, or an object is too large; rows may be missing";
    if is_complete { Ok(()) } else { Err(Failure::new(INCOMPLETE, reason)) }
}

fn scope(text: &str) -> Result<ScanAddress, String> {
    let (keyspace, collection) = match text.split_once('/') {
        Some((keyspace, collection)) => (keyspace, Some(collection)),
        None => (text, None),
    };
    if collection.is_some_and(|collection| collection.is_empty() || collection.contains('/')) {
        return Err("KEYSPACE or KEYSPACE/COLLECTION".into());
    }
    let keyspace = crate::cluster::keyspace::name(keyspace)?.to_string();
    let collection = collection.map(decode_part);
    Ok(ScanAddress { keyspace, collection })
}

/// Longest excerpt of a replaced value in a note.
const EXCERPT_CHARS: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_names_a_keyspace_or_a_collection() {
        assert_eq!(scope("app"), Ok(ScanAddress { keyspace: "app".into(), collection: None }));
        let collection = Some(b"chat/42".to_vec());
        assert_eq!(scope("app/chat%2F42"), Ok(ScanAddress { keyspace: "app".into(), collection }));
        for wrong in ["", "App", "app/", "app/a/b"] {
            assert!(scope(wrong).is_err(), "{wrong}");
        }
    }
}
