//! The access policy in a backup.
//!
//! Invariant: a restore never applies it. That would open a copy of the data to users, by rules
//! that may have been narrowed since.

use shoal_client::{Client, Policy};

use super::BackupChoice;
use crate::cluster::policy::print;
use crate::terminal::failure::{BACKUP, Failure};
use crate::terminal::output::{Output, note};

/// Returns the policy of the cluster as JSON, if it has one and the token may read it.
pub(super) async fn read(client: &Client) -> Result<Option<String>, Failure> {
    match client.policy().await {
        Err(error) if error.code() == "forbidden" => {
            note("note: without the grant `read:*`, the policy is not saved");
            Ok(None)
        }
        policy => Ok(Some(policy?)
            .filter(|policy| *policy != Policy::default())
            .map(|policy| policy.to_json().into())),
    }
}

/// Tells the operator how to restore a saved policy, unless the cluster has the same one.
pub(super) async fn note_difference(saved: Option<&str>, client: &Client) {
    if let Some(saved) = saved
        && !client.policy().await.is_ok_and(|policy| policy.to_json() == saved)
    {
        note(
            "warning: the backup's policy is not restored; `shoal backup policy` prints it for `shoal policy apply`",
        );
    }
}

pub(super) async fn show(choice: &BackupChoice, out: &mut Output) -> Result<(), Failure> {
    let repository = choice.location.open().await?;
    let id = choice.choose(&repository).await?;
    let saved = repository.manifest(&id).await?.policy;
    let saved =
        saved.ok_or_else(|| Failure::new(BACKUP, format!("backup {id} contains no policy")))?;
    print(&Policy::from_json(&saved).map_err(|error| Failure::new(BACKUP, error))?, out)
}
