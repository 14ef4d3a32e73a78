//! `shoal group`: creates, lists, shows and changes groups, and purges the data of deleted ones.
//!
//! Source: docs/guides/login.md#groups. Invariant: `purge` deletes nothing of a group that is not
//! deleted, and keeps its row.

use futures_util::StreamExt;
use serde_json::json;
use shoal_client::{Client, View};
use shoal_protocol::access::is_formatting;
use shoal_protocol::group::{AccessRow, Group, GroupChange, InvitationId};
use shoal_protocol::policy::{ACCESS_KEYSPACE, GroupId, Profile, UserId};
use shoal_server::json::reports::group;

use super::rows::complete;
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, confirms, note, plural};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a group without members, and print its id.
    Create {
        /// A kind of the policy.
        kind: String,
    },
    /// List all groups, also the deleted ones.
    List {
        /// Only the groups of this user.
        #[arg(long)]
        user: Option<UserId>,
    },
    /// Show the members and the open invitations of a group.
    Show(ChosenGroup),
    /// Print a secret with which users can join within 7 days.
    Invite {
        /// The id of the group.
        group: GroupId,
        /// The role of the new member.
        role: String,
        /// The verified address that the user must have.
        #[arg(long)]
        email: Option<String>,
        /// How many users it admits, up to 500.
        #[arg(long, default_value_t = 1)]
        uses: u16,
    },
    /// End an invitation.
    Withdraw {
        /// The id of the group.
        group: GroupId,
        /// The id of the invitation, as `show` prints it.
        invitation: InvitationId,
    },
    /// Add a user, or change the role of a member.
    #[command(visible_alias = "set-role")]
    Add {
        /// The id of the group.
        group: GroupId,
        /// The id of the user.
        user: UserId,
        /// The new role.
        role: String,
    },
    /// Remove a member, and end the invitations without an address.
    Remove {
        /// The id of the group.
        group: GroupId,
        /// The id of the member.
        user: UserId,
    },
    /// Give everyone the role `public`.
    Publish(ChosenGroup),
    /// Take the role `public` back.
    Unpublish(ChosenGroup),
    /// End all rights in a group for good. Its data stays until `purge`.
    Delete(ConfirmedGroup),
    /// Delete all keys that the policy gives to a deleted group. It can be repeated.
    Purge(ConfirmedGroup),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChosenGroup {
    /// The id of the group.
    group: GroupId,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ConfirmedGroup {
    /// The id of the group.
    group: GroupId,
    /// Do not ask.
    #[arg(long, short)]
    yes: bool,
}

impl ConfirmedGroup {
    fn confirm(&self, action: &str) -> Result<GroupId, Failure> {
        if self.yes || confirms(format_args!("{action} group {} permanently?", self.group))? {
            return Ok(self.group);
        }
        Err(Failure::usage("nothing was deleted").hint("--yes deletes without confirmation"))
    }
}

pub(crate) async fn run(
    command: Command,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    let (id, change) = match command {
        Command::List { user } => return list(&client, user, out).await,
        Command::Show(ChosenGroup { group }) => return show(&client, group, out).await,
        Command::Purge(chosen) => return purge(&client, &chosen, out).await,
        Command::Create { kind } => {
            let created = client.create_group(&kind).await?;
            return if out.is_json() {
                out.document(&group::membership(&created))
            } else {
                out.line(created.id)
            };
        }
        Command::Invite { group, role, email, uses } => {
            let secret = client.invite(group, &role, email.as_deref(), uses).await?;
            return if out.is_json() {
                out.document(&group::invited(group, secret))
            } else {
                out.line(secret)
            };
        }
        Command::Withdraw { group, invitation } => (group, GroupChange::Withdraw(invitation)),
        Command::Add { group, user, role } => (group, GroupChange::SetRole { user, role }),
        Command::Remove { group, user } => (group, GroupChange::Remove(user)),
        Command::Publish(ChosenGroup { group }) => (group, GroupChange::Publish(true)),
        Command::Unpublish(ChosenGroup { group }) => (group, GroupChange::Publish(false)),
        Command::Delete(chosen) => (chosen.confirm("Delete")?, GroupChange::Delete),
    };
    client.change_group(id, change).await?;
    if out.is_json() { out.document(&json!({ "changed": id.to_string() })) } else { Ok(()) }
}

async fn list(client: &Client, user: Option<UserId>, out: &mut Output) -> Result<(), Failure> {
    let mut rows = client.keyspace(ACCESS_KEYSPACE).await?.scan().prefix(Group::PREFIX).rows();
    let mut table = vec![["GROUP", "KIND", "MEMBERS", "STATE"].map(str::to_owned).to_vec()];
    while let Some(row) = rows.next().await {
        let row = row?;
        let key = String::from_utf8_lossy(&row.key);
        let value =
            if let Some(View::Register { values }) = &row.view { values.first() } else { None };
        let id: Option<GroupId> = key.trim_start_matches(Group::PREFIX).parse().ok();
        match id.zip(value.and_then(Group::decode)) {
            None => {
                note(format_args!("warning: the row {key:?} is malformed, and gives no rights"))
            }
            Some((_, group)) if user.is_some_and(|user| group.role_of(user).is_none()) => {}
            Some((id, group)) if out.is_json() => {
                out.document(&group::document(id, &group, None))?
            }
            Some((id, group)) => {
                table.push(vec![
                    id.to_string(),
                    group.kind.clone(),
                    group.members.len().to_string(),
                    state(&group).into(),
                ]);
            }
        }
    }
    if !out.is_json() {
        out.table(&table)?;
    }
    complete(rows.is_complete(), false, out)
}

async fn show(client: &Client, id: GroupId, out: &mut Output) -> Result<(), Failure> {
    let group = &client.show_group(id).await?;
    if out.is_json() {
        return out.document(&group::document(id, group, None));
    }
    out.line(format_args!("{} {id}, {}", group.kind, state(group)))?;

    let inviter = |user: Option<UserId>| user.map_or_else(|| "-".into(), |user| user.to_string());
    let mut table =
        vec![["TYPE", "ID", "ROLE", "INVITER", "EMAIL", "NAME"].map(str::to_owned).to_vec()];
    let shown = |text: Option<String>| {
        text.map_or_else(|| "-".into(), |text| text.replace(is_formatting, ""))
    };
    // The token of a user shows the group, but no profiles.
    let has_profiles = client.caller().await?.user.is_none();
    for (user, member) in &group.members {
        let Profile { email, name, .. } =
            if has_profiles { client.profile(*user).await? } else { Profile::default() };
        table.push(vec![
            "member".into(),
            user.to_string(),
            member.role.clone(),
            inviter(member.inviter),
            shown(email),
            shown(name),
        ]);
    }
    for (id, open) in &group.invitations {
        let email = open.email.as_deref().unwrap_or("-").escape_debug().to_string();
        table.push(vec![
            "invitation".into(),
            id.to_string(),
            open.role.clone(),
            inviter(open.inviter),
            email,
            "-".into(),
        ]);
    }
    out.table(&table)
}

async fn purge(client: &Client, chosen: &ConfirmedGroup, out: &mut Output) -> Result<(), Failure> {
    let group = client.show_group(chosen.group).await?;
    let policy = client.policy().await?;
    if !group.is_deleted {
        return Err(
            Failure::usage("the group is not deleted").hint("run `shoal group delete` first")
        );
    }
    if !policy.has_kind(&group.kind) {
        return Err(Failure::usage(format!(
            "the policy no longer says where the data of a `{}` is",
            group.kind
        )));
    }
    let id = chosen.confirm("Delete all data of")?;
    note(format_args!(
        "waiting {:?}, after which no former member can write",
        policy.revoke_within()
    ));
    tokio::time::sleep(policy.revoke_within()).await;

    let mut count = 0;
    let mut is_complete = true;
    for (name, prefix) in policy.prefixes(&group.kind, id) {
        let keyspace = match client.keyspace(name.as_str()).await {
            Err(error) if error.code() == "unknown_keyspace" => continue,
            found => found?,
        };
        let list = keyspace.collections(prefix.clone()).await?;
        is_complete &= list.complete;
        for found in list.collections {
            // Only the group's own collection and those below it, not others whose names begin
            // alike.
            if matches!(found.name.get(prefix.len()), None | Some(b':' | b'/')) {
                let deleted = keyspace.collection(found.name)?.scan().delete().await?;
                count += deleted.rows;
                is_complete &= deleted.complete;
            }
        }
    }

    if out.is_json() {
        out.document(&json!({ "deleted": count }))?;
    } else {
        out.line(format_args!("deleted {}", plural(count, "key")))?;
    }
    complete(is_complete, false, out)
}

const fn state(group: &Group) -> &'static str {
    match (group.is_deleted, group.is_public) {
        (true, _) => "deleted",
        (false, true) => "public",
        (false, false) => "private",
    }
}
