//! Writes to consistent keyspaces: the conditions of `put` and `del`, and the commands `add`,
//! `next` and `refence`.

use std::ops::Bound;

use serde_json::json;
use shoal_client::{Change, Client, Condition, Version, Versioned};
use shoal_protocol::address::Address;

use crate::connection::{Connect, address};
use crate::terminal::failure::Failure;
use crate::terminal::output::Output;

/// The conditions of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct ConditionArgs {
    /// Only if the key has this version, which `shoal get --json` prints. Needs a consistent
    /// keyspace.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    #[command(flatten)]
    fence: FenceArg,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
struct FenceArg {
    /// Only if the key was not written with a greater fencing token; see `shoal lock`. Needs a
    /// consistent keyspace.
    #[arg(long, value_name = "TOKEN")]
    fence: Option<u64>,
}

/// Add to a number in a consistent keyspace, and print the result.
#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_parser = address)]
    address: Address,
    /// Amount to add; negative to subtract. An absent key counts as 0.
    #[arg(allow_negative_numbers = true)]
    by: i64,
    /// Refuse a subtraction that would lead below this.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    least: Option<i64>,
    /// Refuse an addition that would lead above this.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    most: Option<i64>,
    #[command(flatten)]
    fence: FenceArg,
}

/// Take numbers of a sequence in a consistent keyspace, and print the first one.
#[derive(Debug, clap::Args)]
pub(crate) struct NextArgs {
    /// KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_parser = address)]
    address: Address,
    /// How many consecutive numbers to take.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
}

/// Replace a wrong fencing token of a key in a consistent keyspace.
///
/// A key that was written with too great a token refuses all holders of its lock. Run this command
/// under that lock, with `--fence $SHOAL_FENCE`. The value stays, and earlier holders are still
/// refused.
#[derive(Debug, clap::Args)]
pub(crate) struct RefenceArgs {
    /// KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_parser = address)]
    address: Address,
    /// The token that the key names in its refusals.
    #[arg(long, value_name = "TOKEN")]
    wrong: u64,
    /// The token of the lock's current holder.
    #[arg(long, value_name = "TOKEN")]
    fence: u64,
}

impl ConditionArgs {
    /// Returns the key if its keyspace is consistent. Fails if a condition was given for another
    /// keyspace.
    pub(crate) async fn key(
        self,
        client: &Client,
        address: &Address,
        has_other_condition: bool,
    ) -> Result<Option<Versioned>, Failure> {
        let is_conditional = has_other_condition || self != Self::default();
        if is_conditional
            || client.keyspace(address.keyspace.as_str()).await?.info().spec.kind.has_versions()
        {
            return Ok(Some(self.fence.of(versioned(client, address).await?)));
        }
        Ok(None)
    }

    pub(crate) fn condition(self, if_absent: bool) -> Condition {
        match self.if_version {
            Some(version) => Condition::Version(Version(version)),
            None if if_absent => Condition::Absent,
            None => Condition::Always,
        }
    }
}

impl FenceArg {
    fn of(self, key: Versioned) -> Versioned {
        self.fence.map_or(key.clone(), |fence| key.fenced(Version(fence)))
    }
}

/// Returns a key, and fails if its keyspace is not consistent.
pub(crate) async fn versioned(client: &Client, address: &Address) -> Result<Versioned, Failure> {
    if !client.keyspace(address.keyspace.as_str()).await?.info().spec.kind.has_versions() {
        let reason = format!(
            "keyspace `{}` is not consistent, so it has no versions, conditions, locks or transactions",
            address.keyspace
        );
        return Err(Failure::usage(reason).hint(
            "`shoal keyspace create NAME --consistent` creates one; `shoal counter add` counts in every other keyspace",
        ));
    }
    Ok(client.key(address).await?.versioned())
}

/// Applies a change, and prints the new version as JSON; without `--json`, success prints nothing.
pub(crate) async fn apply(
    key: &Versioned,
    change: Change,
    out: &mut Output,
) -> Result<(), Failure> {
    print_version(key, key.apply(change).await?.version, out)
}

pub(crate) fn print_version(
    key: &Versioned,
    version: Version,
    out: &mut Output,
) -> Result<(), Failure> {
    if out.is_json() {
        out.document(&json!({ "address": key.key().address().to_string(), "version": version }))
    } else {
        Ok(())
    }
}

pub(crate) async fn add(args: AddArgs, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let key = args.fence.of(versioned(&connect.open().await?, &args.address).await?);
    let least = args.least.map_or(Bound::Unbounded, Bound::Included);
    let most = args.most.map_or(Bound::Unbounded, Bound::Included);
    let value = key.add(args.by, (least, most)).await?;
    if out.is_json() { out.document(&json!({ "value": value })) } else { out.line(value) }
}

pub(crate) async fn next(
    args: NextArgs,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let block = versioned(&connect.open().await?, &args.address).await?.next(args.count).await?;
    if out.is_json() {
        out.document(&json!({ "first": block.start, "last": block.end - 1 }))
    } else {
        out.line(block.start)
    }
}

pub(crate) async fn refence(
    args: RefenceArgs,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let key = versioned(&connect.open().await?, &args.address).await?.fenced(Version(args.fence));
    apply(&key, Change::Refence { wrong: Version(args.wrong) }, out).await
}
