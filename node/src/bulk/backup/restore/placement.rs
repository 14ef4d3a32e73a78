//! The regions of a restored keyspace: the saved ones, unless the operator has created the keyspace
//! elsewhere.

use shoal_client::{Client, KeyspaceInfo};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::region::Area;

use crate::bulk::backup::chain::KeyspaceContent;
use crate::terminal::failure::{CONFIG, Failure};

/// Returns the area for a new keyspace; `None` for the default one of this cluster.
pub(super) fn area(saved: &KeyspaceContent, into: &KeyspaceName) -> Option<Area> {
    let mut area = saved
        .settings
        .area
        .clone()
        .filter(|area| area.name != Area::DEFAULT || area.is_confined)?;
    // A copy must not tie the regions of its original to its own.
    if area.name == Area::DEFAULT || *into != saved.name {
        area.name = into.to_string();
    }
    Some(area)
}

/// Checks that the cluster has the regions of a keyspace that is to be created.
pub(super) async fn check_new(
    client: &Client,
    saved: &KeyspaceContent,
    into: &KeyspaceName,
) -> Result<(), Failure> {
    let Some(area) = area(saved, into) else { return Ok(()) };
    let members = client.status().await?.members;
    for region in area.regions {
        if !members.iter().any(|member| member.in_layout && member.endpoint.region == region) {
            return Err(Failure::new(
                CONFIG,
                format!("`{}` was stored in region `{region}`, which has no nodes", saved.name),
            )
            .hint(format_args!("to restore it elsewhere, create `{into}` there first")));
        }
    }
    Ok(())
}

/// Checks that confined data does not spread by mistake.
pub(super) fn check_existing(saved: &KeyspaceContent, into: &KeyspaceInfo) -> Result<(), Failure> {
    let areas = saved.settings.area.as_ref().zip(into.area.as_ref());
    if areas.is_some_and(|(before, now)| before.is_confined && !now.is_confined) {
        return Err(Failure::new(
            CONFIG,
            format!("the saved `{}` is confined, but `{}` is not", saved.name, into.name),
        )
        .hint("restore it into a keyspace with --regions and --confined"));
    }
    Ok(())
}
