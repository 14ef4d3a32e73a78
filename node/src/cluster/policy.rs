//! `shoal policy`: applies, shows and checks the access policy (docs/login.md).
//!
//! `check` connects with the token, so the verdict on it is that of a node. The verdict on an address comes from the
//! code that nodes use.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde_json::json;
use shoal_client::{Client, KeyspaceLayout, KeyspaceName};
use shoal_protocol::access::{Action, Grant, GroupStanding, Right, Rights, Verdict};
use shoal_protocol::address::decode_part;
use shoal_protocol::policy::{GroupId, PUBLIC_ROLE, Policy, PolicyError};
use shoal_server::auth::jwks;

use crate::connection::Connect;
use crate::terminal::failure::{CONFIG, Failure};
use crate::terminal::output::{Output, note};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Replace the policy of the cluster. An empty file removes it.
    Apply {
        /// The policy, in TOML.
        file: PathBuf,
    },
    /// Print the policy of the cluster, in the form that `apply` reads.
    Show,
    /// Validate a file without a cluster, or explain what a token may do at an address.
    Check {
        /// A policy file. With an address: a token, `-` to read it from standard input, or `anonymous`.
        #[arg(value_name = "FILE|TOKEN")]
        subject: String,
        /// A keyspace, a collection or a key.
        #[arg(value_name = "ADDRESS")]
        address: Option<String>,
    },
}

/// The verdict on one right at an address.
#[derive(Serialize)]
struct ExplainedVerdict {
    allowed: bool,
    reason: String,
}

pub(crate) async fn run(command: Command, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    match command {
        Command::Apply { file } => {
            let policy = read(&file).inspect(warn)?;
            let client = connect.open().await?;
            let before = client.policy().await;
            client.apply_policy(&policy).await?;
            for text in before.iter().flat_map(|before| consequences(before, &policy)) {
                note(format_args!("note: {text}"));
            }
            if let Ok(all) = client.list_keyspaces().await {
                for name in policy.keyspaces().iter().filter(|name| all.iter().all(|info| info.name != **name)) {
                    note(format_args!("note: the keyspace `{name}` does not exist yet"));
                }
            }
            if out.is_json() { out.document(policy.file()) } else { out.line("the policy is applied") }
        }
        Command::Show => print(&connect.open().await?.policy().await?, out),
        Command::Check { subject, address: None } => {
            // The error for a missing file would print the token.
            if !Path::new(&subject).exists() {
                return Err(Failure::usage("there is no such file").hint("to check a token, add an address"));
            }
            let policy = read(Path::new(&subject)).inspect(warn)?;
            if out.is_json() { out.document(policy.file()) } else { out.line("the policy is valid") }
        }
        Command::Check { subject, address: Some(address) } => check(&subject, &address, connect, out).await,
    }
}

/// Reads and validates a policy file.
pub(crate) fn read(path: &Path) -> Result<Policy, Failure> {
    let invalid = |error: &dyn std::error::Error| Failure::new(CONFIG, format!("{}: {error}", path.display()));
    let text = std::fs::read_to_string(path).map_err(|error| Failure::file(path, &error))?;
    let policy =
        Policy::new(toml::from_str(&text).map_err(|error| invalid(&error))?).map_err(|error| invalid(&error))?;
    for (name, issuer) in &policy.file().issuer {
        if let Some(Err(reason)) = issuer.jwks.as_ref().map(|text| jwks::parse(text.as_bytes())) {
            return Err(invalid(&PolicyError { setting: format!("issuer.{name}.jwks"), reason }));
        }
    }
    Ok(policy)
}

fn warn(policy: &Policy) {
    for text in policy.warnings().iter() {
        note(format_args!("warning: {text}"));
    }
}

/// Prints a policy in the form that `read` takes, or as JSON.
pub(crate) fn print(policy: &Policy, out: &mut Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.document(policy.file());
    }
    let text = toml::to_string_pretty(policy.file()).map_err(|error| Failure::new(CONFIG, error))?;
    text.lines().try_for_each(|line| out.line(line))
}

/// Describes the effects of a change that are easy to overlook.
fn consequences(before: &Policy, after: &Policy) -> Vec<String> {
    let mut all = Vec::new();
    for (name, old) in &before.file().issuer {
        let first_url = old.former_url.as_ref().unwrap_or(&old.url);
        if after.file().issuer.get(name).is_some_and(|new| new.former_url.as_ref().unwrap_or(&new.url) != first_url) {
            all.push(format!("the users of `{name}` have new ids; `former_url = \"{first_url}\"` keeps the old ones"));
        }
    }
    for (kind, roles) in &before.file().group {
        let removed = roles.keys().filter(|role| *role != PUBLIC_ROLE && !after.has_role(kind, role));
        all.extend(removed.map(|role| format!("members with the role `{role}` of `{kind}` have no grants any more")));
    }
    all
}

async fn check(token: &str, address: &str, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let rights = rights_of(token, &Arc::new(client.policy().await?), connect).await?;

    let mut parts = address.trim_end_matches('/').split('/');
    let keyspace = &KeyspaceName::new(parts.next().unwrap_or_default())?;
    let collection = match client.show_keyspace(keyspace.as_str()).await?.spec.layout {
        KeyspaceLayout::Collection => parts.next().map(decode_part),
        KeyspaceLayout::Key => None,
    };
    let key = parts.next().map(decode_part);
    if parts.next().is_some() {
        return Err(Failure::usage(format_args!("`{address}` has too many parts for its keyspace")));
    }
    let action = |right| Action { right, keyspace, collection: collection.as_deref(), key: key.as_deref() };
    let read = explain(&client, &rights, action(Right::Read)).await?;
    let delete = explain(&client, &rights, action(Right::Delete)).await?;
    let write = explain(&client, &rights, action(Right::Write)).await?;

    if out.is_json() {
        let caller = shoal_server::json::reports::caller(&rights.describe());
        return out.document(&json!({ "caller": caller, "read": read, "delete": delete, "write": write }));
    }
    if let Some(user) = rights.user() {
        out.line(format_args!("user    {} of the issuer `{}`", user.id, user.issuer))?;
        out.line(format_args!("e-mail  {}", user.email.as_deref().unwrap_or("none that is verified")))?;
    }
    rights.describe().grants.iter().try_for_each(|grant| out.line(format_args!("grant   {grant}")))?;
    [("read", read), ("delete", delete), ("write", write)].iter().try_for_each(
        |(right, ExplainedVerdict { allowed, reason })| {
            out.line(format_args!("{right:8}{}: {reason}", if *allowed { "allowed" } else { "refused" }))
        },
    )
}

async fn rights_of(token: &str, policy: &Arc<Policy>, connect: &Connect) -> Result<Rights, Failure> {
    let token = match token {
        "anonymous" => return Ok(Rights::anonymous(policy)),
        "-" => std::io::read_to_string(std::io::stdin()).map_err(|error| Failure::file(Path::new("-"), &error))?,
        token => token.into(),
    };
    let client = connect.open_with_token(token.trim()).await;
    let client = client.map_err(|failure| failure.hint("this is the response to the token that was to be checked"))?;
    let caller = client.caller().await?;
    Ok(if caller.user.is_some() { Rights::under(policy, caller) } else { Rights::of(&caller.grants) })
}

async fn explain(client: &Client, rights: &Rights, action: Action<'_>) -> Result<ExplainedVerdict, Failure> {
    let allowing = |rights: &Rights| rights.describe().grants.into_iter().find(|grant| grant.allows(action));
    let Verdict::DependsOn { kind, group } = rights.decide(action) else {
        let grant = allowing(rights);
        let reason = grant.as_ref().map_or_else(|| why_forbidden(rights, action), |grant| format!("by `{grant}`"));
        return Ok(ExplainedVerdict { allowed: grant.is_some(), reason });
    };
    let Some((role, is_public)) = standing_in(client, rights, kind, group).await? else {
        return Ok(ExplainedVerdict { allowed: false, reason: format!("the {kind} {group} does not exist") });
    };

    let grant_with =
        |role, is_public| allowing(&rights.with_groups([(kind, group, GroupStanding { role, is_public })]));
    let grant = grant_with(role.as_deref(), is_public);
    let cause = grant.as_ref().map(|grant| format!("by `{grant}`")).unwrap_or_else(|| {
        let enough = roles(rights, kind).filter(|role| grant_with(Some(role), *role == PUBLIC_ROLE).is_some());
        format!("it needs the role {}", enough.collect::<Vec<_>>().join(" or "))
    });
    let member = role.as_ref().map_or_else(|| "no role".into(), |role| format!("the role {role}"));
    let visibility = if is_public { "published" } else { "private" };
    let reason = format!("{cause}; the caller has {member} in the {visibility} {kind} {group}");
    Ok(ExplainedVerdict { allowed: grant.is_some(), reason })
}

/// Explains a refusal that no group could change, and names a grant that fails only for its `keys=`.
fn why_forbidden(rights: &Rights, action: Action<'_>) -> String {
    let read = Action { right: Right::Read, ..action };
    let widest = if let Verdict::DependsOn { kind, group } = rights.decide(read) {
        rights.with_groups(
            roles(rights, kind).map(|role| (kind, group, GroupStanding { role: Some(role), is_public: false })),
        )
    } else {
        rights.clone()
    };
    let is_near = |grant: &&Grant| grant.keys().is_some() && grant.allows(read);
    match widest.describe().grants.iter().find(is_near) {
        Some(grant) => format!("`{grant}` covers only the keys with that prefix, in exactly that collection"),
        None => "no grant covers this address, in any role that the caller can have".into(),
    }
}

fn roles<'a>(rights: &'a Rights, kind: &str) -> impl Iterator<Item = &'a str> {
    let roles = rights.policy().and_then(|policy| policy.file().group.get(kind));
    roles.into_iter().flatten().map(|(role, _)| role.as_str())
}

/// Returns the caller's role in a group, and whether the group is published; `None` if there is no such group.
async fn standing_in(
    client: &Client,
    rights: &Rights,
    kind: &str,
    group: GroupId,
) -> Result<Option<(Option<String>, bool)>, Failure> {
    let row = match client.show_group(group).await {
        Err(error) if error.code() == "not_found" => return Ok(None),
        found => found?,
    };
    let role = rights.user().and_then(|user| row.role_of(user.id)).map(String::from);
    Ok((row.kind == kind && !row.is_deleted).then_some((role, row.is_public)))
}
