//! `shoal quota`: sets, lists and removes storage quotas.

use indicatif::DecimalBytes;
use serde_json::json;
use shoal_client::{QuotaInfo, QuotaScope};

use super::rate::parse_bytes;
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Limit the stored bytes. Existing data counts, and stays. Deleted keys do not count.
    Set {
        /// A keyspace, a collection with those below it, or a pattern such as `app/user:*` for each
        /// such collection.
        #[arg(value_name = "KEYSPACE[/COLLECTION]")]
        scope: QuotaScope,
        /// The limit before compression and replication, such as `10GB` or `500MiB`.
        #[arg(long, value_parser = parse_bytes)]
        bytes: u64,
    },
    /// List the quotas with their use; for a pattern, that of its fullest collection.
    List,
    /// Remove a quota.
    Remove {
        /// The keyspace, collection or pattern, as it is listed.
        #[arg(value_name = "KEYSPACE[/COLLECTION]")]
        scope: QuotaScope,
    },
}

pub(crate) async fn run(
    command: Command,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    match command {
        Command::Set { scope, bytes } => {
            let mut all = client.set_quota(&scope, bytes).await?;
            all.retain(|info| info.scope == scope);
            // A new quota is first measured before the stores have flushed their writes. So a use
            // of 0 may be wrong, and is shown as unknown.
            for info in all.iter_mut() {
                info.used_bytes = info.used_bytes.filter(|bytes| *bytes > 0);
            }
            if let Some((_, name)) = scope.to_string().split_once('/')
                && name.contains('/')
            {
                note(format_args!(
                    "note: quotas do not apply to keys; all of `{name}` is taken as a collection"
                ));
            }
            print(&all, out)
        }
        Command::List => print(&client.quotas().await?, out),
        Command::Remove { scope } => {
            client.remove_quota(&scope).await?;
            if out.is_json() { out.document(&json!({ "removed": scope })) } else { Ok(()) }
        }
    }
}

fn print(quotas: &[QuotaInfo], out: &mut Output) -> Result<(), Failure> {
    if out.is_json() {
        return quotas.iter().try_for_each(|info| out.document(info));
    }
    let mut table = vec![
        ["SCOPE", "LIMIT", "USED", "DELETED", "EXCEEDED", "FULLEST"].map(str::to_owned).to_vec(),
    ];
    for info in quotas {
        table.push(vec![
            info.scope.to_string(),
            DecimalBytes(info.limit_bytes).to_string(),
            info.used_bytes.map_or_else(|| "-".into(), |bytes| DecimalBytes(bytes).to_string()),
            DecimalBytes(info.deleted_bytes).to_string(),
            info.exceeded.to_string(),
            info.fullest.as_ref().map_or_else(|| "-".into(), ToString::to_string),
        ]);
    }
    out.table(&table)
}
