//! `shoal keyspace drop`, `undrop` and `list --dropped`.
//!
//! Invariant: nothing is dropped before a person or `--yes` has agreed.

use std::time::Duration;

use serde_json::json;
use shoal_client::{Client, Count};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{DroppedKeyspace, KeyspaceInfo};
use shoal_protocol::id::KeyspaceId;
use shoal_server::json::reports::KeyspaceDocument;

use super::keyspace::name;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, confirms, note, plural};

#[derive(Debug, clap::Args)]
pub(crate) struct DropArgs {
    /// Name of the keyspace.
    #[arg(value_parser = name)]
    name: KeyspaceName,
    /// Free the space at once: that of the keyspace in use, or of the earlier drops of this name.
    /// If there are both, choose with --id. This cannot be undone.
    #[arg(long)]
    now: bool,
    /// Free only the keyspace with this id; see `shoal keyspace list --dropped`.
    #[arg(long, requires = "now", value_parser = id)]
    id: Option<KeyspaceId>,
    /// Do not ask.
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct UndropArgs {
    /// The name that the keyspace had.
    #[arg(value_parser = name)]
    name: KeyspaceName,
    /// Bring it back under this name, as you must if its own is in use again. Grants stay with
    /// names.
    #[arg(long = "as", value_name = "NAME", value_parser = name)]
    new_name: Option<KeyspaceName>,
    /// Choose among several drops of the name [default: the latest].
    #[arg(long, value_parser = id)]
    id: Option<KeyspaceId>,
}

pub(super) async fn drop(args: DropArgs, client: &Client, out: &mut Output) -> Result<(), Failure> {
    let name = args.name.as_str();
    let mut earlier = Vec::new();
    if args.now {
        earlier = client.list_dropped_keyspaces().await?;
        earlier.retain(|dropped| dropped.info.name == args.name);
    }
    let Some(latest) = earlier.first() else { return drop_live(&args, client, out).await };

    let live = match client.show_keyspace(name).await {
        Err(error) if error.code() == "unknown_keyspace" => None,
        found => Some(found?),
    };
    match (live, args.id) {
        (Some(live), Some(id)) if live.id == id => drop_live(&args, client, out).await,
        // An operator who wants the space of the dropped one must not lose the one in use.
        (Some(live), None) => Err(Failure::usage(format!(
            "one keyspace {name} is in use, and another was dropped; nothing was changed"
        ))
        .hint(format_args!(
            "`--id {}` frees the dropped one, and `--id {}` the one in use",
            latest.info.id, live.id
        ))),
        (_, Some(id)) => free(&args, &[id], client, out).await,
        (None, None) => {
            let ids: Vec<KeyspaceId> = earlier.iter().map(|dropped| dropped.info.id).collect();
            free(&args, &ids, client, out).await
        }
    }
}

/// Drops the keyspace that has the name now.
async fn drop_live(args: &DropArgs, client: &Client, out: &mut Output) -> Result<(), Failure> {
    // A keyspace that is huge, or cannot be read, can still be dropped.
    let name = args.name.as_str();
    let keyspace = client.keyspace(name).await?;
    let count =
        tokio::time::timeout(COUNT_WITHIN, keyspace.scan().limit(COUNTED_KEYS_MAX).count()).await;
    let Count { rows, complete } =
        count.ok().and_then(Result::ok).unwrap_or(Count { rows: 0, complete: false });
    let complete = complete && rows < COUNTED_KEYS_MAX;
    let keys = match (rows, complete) {
        (_, true) => plural(rows, "key"),
        (0, false) => "an unknown number of keys".to_owned(),
        (_, false) => format!("at least {}", plural(rows, "key")),
    };

    let warning = if args.now { " This cannot be undone." } else { "" };
    if !args.yes && !confirms(format_args!("Drop keyspace {name} with {keys}?{warning}"))? {
        let failure = Failure::usage(format!("keyspace {name} has {keys}; nothing was dropped"));
        return Err(failure.hint("--yes drops it without confirmation"));
    }

    // The prompt may have been open for long. The consent holds only for the keyspace that was
    // counted.
    let counted = keyspace.info().id;
    if client.show_keyspace(name).await?.id != counted {
        return Err(Failure::usage(format!(
            "keyspace {name} was created again meanwhile; nothing was dropped"
        )));
    }

    let dropped = if args.now {
        client.drop_keyspace_now(name, args.id.or(Some(counted))).await?
    } else {
        client.drop_keyspace(name).await?
    };
    if out.is_json() {
        let id = dropped.id.to_string();
        return out
            .document(&json!({ "dropped": name, "id": id, "keys": rows, "complete": complete }));
    }
    out.line(format_args!("dropped keyspace {name} with {keys}"))?;
    if !args.now {
        note(format_args!(
            "note: for a day, `shoal keyspace undrop {name}` brings it back; `shoal keyspace drop {name} --now` frees its space"
        ));
    }
    Ok(())
}

/// Frees the space of keyspaces that were dropped earlier.
async fn free(
    args: &DropArgs,
    ids: &[KeyspaceId],
    client: &Client,
    out: &mut Output,
) -> Result<(), Failure> {
    let name = args.name.as_str();
    let prompt = format_args!("Free the dropped keyspace {name}? This cannot be undone.");
    if !args.yes && !confirms(prompt)? {
        return Err(Failure::usage("nothing was freed").hint("--yes frees it without confirmation"));
    }
    for id in ids {
        client.drop_keyspace_now(name, Some(*id)).await?;
        if out.is_json() {
            out.document(&json!({ "dropped": name, "id": id.to_string() }))?;
        } else {
            out.line(format_args!("freed the dropped keyspace {name} ({id})"))?;
        }
    }
    Ok(())
}

pub(super) async fn undrop(args: UndropArgs, client: &Client) -> Result<KeyspaceInfo, Failure> {
    let new_name = args.new_name.as_ref().map(KeyspaceName::as_str);
    let result = client.undrop_keyspace(args.name.as_str(), args.id, new_name).await;
    let is_unknown = result.as_ref().is_err_and(|error| error.code() == "unknown_keyspace");
    if is_unknown && client.show_keyspace(args.name.as_str()).await.is_ok() {
        let name = &args.name;
        return Err(Failure::usage(format!(
            "keyspace {name} is in use, and no dropped one has that name"
        )));
    }

    result.map_err(|error| match Failure::from(error) {
        failure if failure.code() == "keyspace_exists" => {
            failure.hint("`--as NAME` brings the dropped one back under another name")
        }
        failure if failure.code() == "unknown_keyspace" => {
            failure.hint("`shoal keyspace list --dropped` shows what can be brought back")
        }
        failure => failure,
    })
}

pub(super) async fn list(client: &Client, out: &mut Output) -> Result<(), Failure> {
    let all = client.list_dropped_keyspaces().await?;
    if out.is_json() {
        for DroppedKeyspace { info, dropped_at } in &all {
            let mut document = json!(KeyspaceDocument::from(info));
            document["dropped_at"] = dropped_at.0.into();
            out.document(&document)?;
        }
        return Ok(());
    }

    let now = client.time();
    let mut rows = vec![["NAME", "DROPPED", "ID"].map(str::to_owned).to_vec()];
    for DroppedKeyspace { info, dropped_at } in &all {
        let age = Duration::from_millis(now.0.saturating_sub(dropped_at.0));
        let ago = format!("{} ago", indicatif::HumanDuration(age));
        rows.push(vec![info.name.to_string(), ago, info.id.to_string()]);
    }
    out.table(&rows)
}

fn id(text: &str) -> Result<KeyspaceId, &'static str> {
    u64::from_str_radix(text, 16).map(KeyspaceId).map_err(|_| "expected 16 hexadecimal digits")
}

/// A drop counts no more keys than this, and for no longer. That is enough to tell that the
/// keyspace is in use.
const COUNTED_KEYS_MAX: u64 = 10_000;
const COUNT_WITHIN: Duration = Duration::from_secs(5);
