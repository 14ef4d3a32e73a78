//! `shoal clear`: deletes all keys of a collection or keyspace, or those with a prefix.
//!
//! Invariant: nothing is deleted before the keys were counted, and a person or `--yes` has agreed.

use serde_json::json;

use super::rows::{RowsArgs, complete};
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, confirms, plural, plural_as};

/// Delete all keys of a collection or keyspace, or those with a prefix. Prints their number and
/// asks first.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    rows: RowsArgs,
    /// Only print how many keys would be deleted.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask.
    #[arg(long, short)]
    yes: bool,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let (scan, is_weak) = args.rows.scan(&connect.open().await?).await?;
    let found = scan.clone().count().await?;
    if args.dry_run {
        report("would_delete", found.rows, out)?;
        return complete(found.complete, is_weak, out);
    }
    if found.rows > 0 && !args.yes {
        confirm(found.rows)?;
    }
    if found.rows == 0 {
        report("deleted", 0, out)?;
        return complete(found.complete, is_weak, out);
    }

    let deleted = scan.delete().await;
    let again = "some keys may be deleted; the same command deletes the rest";
    let deleted = deleted.map_err(|error| Failure::from(error).hint(again))?;
    report("deleted", deleted.rows, out)?;
    complete(deleted.complete, is_weak, out)
}

fn confirm(count: u64) -> Result<(), Failure> {
    if confirms(format_args!("Delete {}?", plural(count, "key")))? {
        return Ok(());
    }
    let matches = plural_as(count, "key matches", "keys match");
    Err(Failure::usage(format!("{matches}; nothing was deleted"))
        .hint("--yes deletes them without confirmation"))
}

fn report(member: &str, count: u64, out: &mut Output) -> Result<(), Failure> {
    if out.is_json() {
        out.document(&json!({ member: count }))
    } else {
        out.line(format_args!("{} {}", member.replace('_', " "), plural(count, "key")))
    }
}
