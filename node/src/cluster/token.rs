//! `shoal token` and `shoal signing-key`: manage the credentials of clients.
//!
//! A secret is printed once, on standard output, and not stored: the cluster keeps only the hash of a token
//! and the public half of a key.

use serde_json::json;
use shoal_client::Client;
use shoal_client::signing::SigningKey;
use shoal_protocol::access::{Credential, Grant, Proof};
use shoal_protocol::client::KeyspaceLayout;
use shoal_protocol::id::CredentialId;
use shoal_protocol::time::WallTime;
use shoal_server::os::clock::wall_time;

use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note};

/// Create, list or revoke access tokens.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. It cannot be printed again.
    Create {
        #[command(flatten)]
        named: Named,
        /// Seconds until the token expires [default: never].
        #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
        expires_in: Option<u32>,
    },
    /// List all valid tokens and signing keys.
    List,
    /// Revoke a token.
    Revoke {
        /// Id of the token, as `list` shows it.
        #[arg(value_parser = id)]
        id: CredentialId,
    },
}

/// Create or revoke the keys with which a backend signs tokens for its users.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a signing key and print it as a JSON Web Key. It cannot be printed again.
    Create(Named),
    /// List all valid tokens and signing keys.
    List,
    /// Revoke a signing key and all tokens signed with it.
    Revoke {
        /// Id of the key, as `list` shows it.
        #[arg(value_parser = id)]
        id: CredentialId,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Named {
    /// The user or program that it is for. A session can continue with another token of the same name.
    name: String,
    /// A right that it gives: read, write or admin, then `:KEYSPACE`, `:KEYSPACE/COLLECTION` or `:*`. Can be
    /// repeated.
    #[arg(long = "grant", value_name = "RIGHT:WHERE", required = true)]
    grants: Vec<Grant>,
}

pub(crate) async fn token(command: TokenCommand, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    match command {
        TokenCommand::Create { named: Named { name, grants }, expires_in } => {
            note_doubtful_grants(&client, &grants).await;
            let expires_at = expires_in.map(|seconds| WallTime(client.time().0 + u64::from(seconds) * 1_000));
            let token = client.create_token(&name, grants, expires_at).await?;
            if out.is_json() {
                return out.document(&json!({ "name": name, "token": token }));
            }
            note("store this token safely; it is not shown again");
            out.line(token)
        }
        TokenCommand::List => print(&client.credentials().await?, out),
        TokenCommand::Revoke { id } => revoke(&client, id).await,
    }
}

pub(crate) async fn signing_key(command: KeyCommand, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    match command {
        KeyCommand::Create(Named { name, grants }) => {
            note_doubtful_grants(&client, &grants).await;
            let key = SigningKey::generate()?;
            client.register(key.credential(name, grants)).await?;
            note("store this key safely; it is not shown again");
            out.line(key.to_jwk())
        }
        KeyCommand::List => print(&client.credentials().await?, out),
        KeyCommand::Revoke { id } => revoke(&client, id).await,
    }
}

async fn revoke(client: &Client, id: CredentialId) -> Result<(), Failure> {
    client.revoke(id).await?;
    note(format_args!("revoked {id}"));
    Ok(())
}

/// Points out grants that are valid, but probably do not give what was meant.
async fn note_doubtful_grants(client: &Client, grants: &[Grant]) {
    for grant in grants {
        let (Some(name), text) = (grant.keyspace(), grant.to_string()) else { continue };
        if text.contains("%2A") {
            note(format_args!(
                "note: `*` in the collection of `{text}` is not a wildcard; `{name}` alone covers all collections"
            ));
        }
        match client.show_keyspace(name.as_str()).await {
            Err(error) if error.code() == "unknown_keyspace" => {
                note(format_args!("note: there is no keyspace `{name}`; the grant has no effect until one is created"));
            }
            Ok(info) if info.spec.layout == KeyspaceLayout::Key && text.contains('/') => {
                note(format_args!("note: `{name}` has no collections, so `{text}` has no effect"));
            }
            Ok(_) | Err(_) => {}
        }
    }
}

fn print(credentials: &[Credential], out: &mut Output) -> Result<(), Failure> {
    let kind = |credential: &Credential| match credential.proof {
        Proof::Token(_) => "token",
        Proof::SigningKey(_) => "signing key",
    };

    if out.is_json() {
        return credentials.iter().try_for_each(|one| {
            let expires_at = one.expires_at.map(|at| at.0);
            let id = one.id().to_string();
            out.document(&json!({
                "id": id, "name": one.name, "kind": kind(one), "grants": one.grants, "expires_at": expires_at,
            }))
        });
    }

    let now = wall_time();
    let ends = |at: WallTime| match at.0.checked_sub(now.0) {
        Some(left) => format!("in {} s", left / 1_000),
        None => "ended".to_owned(),
    };
    let head = ["ID", "NAME", "KIND", "ENDS", "GRANTS"].map(str::to_owned).to_vec();
    let rows = credentials.iter().map(|one| {
        let grants: Vec<String> = one.grants.iter().map(ToString::to_string).collect();
        let ends = one.expires_at.map_or_else(|| "never".to_owned(), ends);
        vec![one.id().to_string(), one.name.clone(), kind(one).to_owned(), ends, grants.join(" ")]
    });
    out.table(&std::iter::once(head).chain(rows).collect::<Vec<_>>())
}

fn id(text: &str) -> Result<CredentialId, String> {
    let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    id.map(CredentialId).ok_or_else(|| "an id has 16 hex digits".to_owned())
}
