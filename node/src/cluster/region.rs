//! `shoal region` and `shoal area`: the lag between regions, and changes to where data is stored.
//!
//! Source: docs/operations/regions.md. Invariant: `sync` succeeds only if all members whose writes
//! count confirm it in one response.

use std::time::{Duration, Instant};

use serde_json::json;
use shoal_client::Client;
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::region::{Area, RegionSync, RegionView, check_name};
use shoal_server::json::reports::RegionsDocument;

use super::layout::{self, Wait};
use super::status::or_dash;
use super::waiting::{NOTE_PERIOD, retry_during_outage};
use crate::connection::{Connect, seconds};
use crate::terminal::failure::{Failure, INCOMPLETE, NOT_FOUND, SYSTEM};
use crate::terminal::output::{Output, note, plural};
use crate::terminal::progress::span;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RegionCommand {
    /// Print the regions, and the round trip and the lag from each to each other one.
    Status,
    /// Wait until all earlier writes have reached all regions of their keyspaces. It also waits for
    /// nodes that are down.
    Sync {
        /// Wait only for the writes that this region has.
        #[arg(long, value_name = "REGION", value_parser = name)]
        from: Option<String>,
        /// Fail after this time [default: never].
        #[arg(long, value_name = "SECONDS", value_parser = seconds)]
        within: Option<Duration>,
    },
    /// Store the keyspaces that were created without --regions in a further region. Start its nodes
    /// first. Consistent keyspaces stay where they are.
    Add {
        /// The region.
        #[arg(value_parser = name)]
        region: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Take a region out of all keyspaces, and let its nodes leave.
    Remove {
        /// The region.
        #[arg(value_parser = name)]
        region: String,
        /// The region is lost: give up the writes and the keyspaces that only it has.
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Name the region of a cluster that began without one. No data moves.
    Name {
        /// The name, which never changes.
        #[arg(value_parser = name)]
        region: String,
        #[command(flatten)]
        wait: Wait,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum AreaCommand {
    /// List the areas with their regions and keyspaces.
    List,
    /// Change the regions of all keyspaces in an area. Requests are served meanwhile.
    #[command(group(clap::ArgGroup::new("change").required(true).multiple(true).args(["regions", "consistent_regions", "confined"])))]
    Set {
        /// The area; `default` has the keyspaces that were created without --regions.
        #[arg(value_parser = name)]
        area: String,
        /// Those of the area's regions that are to store its consistent keyspaces: one, or at least
        /// three. Without this option they stay where they are, as far as --regions allows.
        #[arg(long, value_delimiter = ',', value_parser = name)]
        consistent_regions: Vec<String>,
        #[command(flatten)]
        settings: AreaChange,
    },
}

// What is not given stays as it is.
#[derive(Debug, clap::Args)]
pub(crate) struct AreaChange {
    /// All regions that are to store the data, such as eu,us. The others hand their copies over,
    /// and delete them.
    #[arg(long, value_delimiter = ',', value_parser = name)]
    regions: Vec<String>,
    /// Whether nodes in other regions refuse requests for the data.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    confined: Option<bool>,
    /// Wait until the data has moved.
    #[arg(long)]
    wait: bool,
}

pub(crate) async fn region(
    command: RegionCommand,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    let (change, Wait { wait }) = match command {
        RegionCommand::Status => return status(&client, out).await,
        RegionCommand::Sync { from, within } => {
            sync(&client, from, within).await?;
            return if out.is_json() {
                out.document(&json!({ "synced": true }))
            } else {
                out.line("synced")
            };
        }
        RegionCommand::Add { region, wait } => {
            let area = find_area(&client, Area::DEFAULT).await?;
            let mut regions = area.regions.clone();
            if !area.lists(&region) {
                regions.push(region);
            }
            (LayoutChange::SetArea(area.with_regions(regions)), wait)
        }
        RegionCommand::Remove { region, accept_data_loss, wait } => {
            let members = client.status().await?.members;
            for member in members.iter().filter(|member| member.endpoint.region == region) {
                layout::until_down(&client, member.endpoint.node).await?;
            }
            if accept_data_loss {
                note_emptied_keyspaces(&client, &region).await?;
            }
            (LayoutChange::RemoveRegion { region, accept_data_loss }, wait)
        }
        RegionCommand::Name { region, wait } => (LayoutChange::NameRegion(region), wait),
    };
    layout::print(&client, &layout::apply(&client, change, wait).await?, out).await
}

pub(crate) async fn area(
    command: AreaCommand,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    if let AreaCommand::Set { area, consistent_regions, settings } = command {
        let mut area = settings.applied_to(find_area(&client, &area).await?);
        if !consistent_regions.is_empty() {
            area = area.with_consistent_regions(consistent_regions);
        }
        settings.publish(&client, area).await?;
    }

    let mut rows = vec![["AREA", "REGIONS", "CONSISTENT", "KEYSPACES"].map(str::to_owned).to_vec()];
    for area in client.layouts().await?.areas {
        let keyspaces = keyspaces_in(&client, &area).await?;
        let consistent = area.regions_for(true).to_vec();
        rows.push(vec![
            area.name.clone(),
            regions_text(&area, false),
            consistent.join(","),
            keyspaces.join(", "),
        ]);
        if out.is_json() {
            let Area { name, regions, is_confined, .. } = area;
            out.document(&json!({
                "name": name,
                "regions": regions,
                "consistent_regions": consistent,
                "confined": is_confined,
                "keyspaces": keyspaces,
            }))?;
        }
    }
    if out.is_json() { Ok(()) } else { out.table(&rows) }
}

impl AreaChange {
    /// Returns the changed area of a keyspace, if this changes anything. No other keyspace may move
    /// with it.
    pub(super) async fn own_area(
        &self,
        client: &Client,
        keyspace: &str,
    ) -> Result<Option<Area>, Failure> {
        if self.regions.is_empty() && self.confined.is_none() {
            return Ok(None);
        }
        let info = client.show_keyspace(keyspace).await?;
        let is_consistent = info.spec.class.is_spread;
        let area = info.area.ok_or_else(|| {
            Failure::usage(format!("`{keyspace}` is in no named region")).hint(NAME_FIRST)
        })?;
        let is_shared = area.name == Area::DEFAULT || keyspaces_in(client, &area).await?.len() > 1;
        if is_shared && is_consistent && !self.regions.is_empty() {
            let name = &area.name;
            return Err(Failure::usage(format!(
                "`{keyspace}` shares its regions with all consistent keyspaces of area `{name}`"
            ))
            .hint(format_args!(
                "`shoal area set {name} --consistent-regions {}` moves them together",
                self.regions.join(",")
            )));
        }
        if area.name == Area::DEFAULT {
            return Err(Failure::usage(format!(
                "`{keyspace}` was created without --regions, so it has the default ones"
            ))
            .hint("`shoal region add NAME` extends all such keyspaces; `shoal area set default` makes other changes"));
        }
        if is_shared {
            let name = &area.name;
            return Err(Failure::usage(format!(
                "`{keyspace}` shares its regions with all keyspaces of area `{name}`"
            ))
            .hint(format_args!(
                "`shoal area set {name}` changes them together; `shoal area list` names them"
            )));
        }
        let mut area = self.applied_to(area);
        if is_consistent && !self.regions.is_empty() {
            area.consistent_regions = None;
        }
        Ok(Some(area))
    }

    fn applied_to(&self, mut area: Area) -> Area {
        if !self.regions.is_empty() {
            area = area.with_regions(self.regions.clone());
        }
        area.is_confined = self.confined.unwrap_or(area.is_confined);
        area
    }

    pub(super) async fn publish(&self, client: &Client, area: Area) -> Result<(), Failure> {
        layout::apply(client, LayoutChange::SetArea(area), self.wait).await.map(drop)
    }
}

/// Names the consistent keyspaces that are only in a lost region, and will begin again in another.
async fn note_emptied_keyspaces(client: &Client, lost: &str) -> Result<(), Failure> {
    for info in client.list_keyspaces().await? {
        let Some(area) = info.area.filter(|_| info.spec.class.is_spread) else { continue };
        if area.regions_for(true) == [lost] && area.regions.len() > 1 {
            note(format_args!(
                "warning: the consistent keyspace `{}` is only in `{lost}`, and will be empty; restore it from a backup",
                info.name
            ));
        }
    }
    Ok(())
}

async fn find_area(client: &Client, name: &str) -> Result<Area, Failure> {
    let known = client.layouts().await?.areas.into_iter().find(|known| known.name == name);
    known.ok_or_else(|| {
        if name == Area::DEFAULT {
            Failure::new(NOT_FOUND, "the first nodes have no region").hint(NAME_FIRST)
        } else {
            Failure::new(NOT_FOUND, format!("area `{name}` not found"))
                .hint("`shoal keyspace create --regions` creates one")
        }
    })
}

async fn keyspaces_in(client: &Client, area: &Area) -> Result<Vec<String>, Failure> {
    let all = client.list_keyspaces().await?;
    let inside =
        all.iter().filter(|info| info.area.as_ref().is_some_and(|own| own.name == area.name));
    Ok(inside.map(|info| info.name.to_string()).collect())
}

async fn status(client: &Client, out: &mut Output) -> Result<(), Failure> {
    let document = RegionsDocument::new(client.regions(None).await?, &client.layouts().await?);
    if out.is_json() {
        return out.document(&document);
    } else if document.regions.is_empty() {
        return out.line("this cluster names no regions; see docs/operations/regions.md");
    }

    let mut rows = vec![["REGION", "NODES", "AREAS"].map(str::to_owned).to_vec()];
    for region in document.regions {
        rows.push(vec![
            region.name,
            format!("{}/{}", region.responded, region.nodes),
            region.areas.join(", "),
        ]);
    }
    out.table(&rows)?;
    if document.links.is_empty() {
        return Ok(());
    }

    let mut rows =
        vec![["FROM", "TO", "ROUND TRIP", "LAG", "LAST COMPARED"].map(str::to_owned).to_vec()];
    for link in document.links {
        let lag = match link.lag_s {
            None => "unknown".to_owned(),
            Some(lag_s) if lag_s < 10.0 => format!("{lag_s:.1} s"),
            Some(lag_s) => span(lag_s as u64),
        };
        let round_trip = or_dash(link.round_trip_us.map(|us| format!("{} ms", us / 1_000)));
        let compared = or_dash(link.compared_s.map(|age_s| format!("{} ago", span(age_s))));
        rows.push(vec![link.from, link.to, round_trip, lag, compared]);
    }
    out.line("")?;
    out.table(&rows)
}

async fn sync(
    client: &Client,
    from: Option<String>,
    within: Option<Duration>,
) -> Result<(), Failure> {
    let request =
        RegionSync { id: getrandom::u64().map_err(|error| Failure::new(SYSTEM, error))?, from };
    let began = Instant::now();
    let mut note_after = NOTE_PERIOD;
    // First wait until all hints are delivered, then for anti-entropy between the regions. An
    // exchange that began earlier could miss the writes in those hints.
    let mut step = SyncStep::Hints;
    loop {
        let sent = (step == SyncStep::Walks).then_some(&request);
        let fetch = async || Ok((client.regions(sent.cloned()).await?, client.layouts().await?));
        let (mut views, layouts) =
            retry_during_outage(within.map(|all| all.saturating_sub(began.elapsed())), fetch)
                .await?;
        views.retain(|view| {
            layouts
                .nodes
                .iter()
                .any(|one| one.node == view.node && one.role.is_some() && !one.has_left)
        });
        if let Some(from) =
            request.from.as_ref().filter(|from| views.iter().all(|view| view.region != **from))
        {
            return Err(Failure::new(NOT_FOUND, format!("no node is in region `{from}`")));
        }

        let Some(awaited) = awaited(&views, request.from.as_deref(), step) else {
            if step == SyncStep::Walks {
                return Ok(());
            }
            step = SyncStep::Walks;
            continue;
        };
        if within.is_some_and(|within| began.elapsed() >= within) {
            return Err(Failure::new(
                INCOMPLETE,
                format!("not synced: still waiting for {awaited}"),
            ));
        } else if began.elapsed() >= note_after {
            note_after += NOTE_PERIOD;
            note(format_args!("waiting for {awaited}"));
        }
        tokio::time::sleep(SYNC_POLL_EVERY).await;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncStep {
    /// No node holds hints for another region.
    Hints,
    /// Anti-entropy has compared all shared partitions.
    Walks,
}

/// Describes what a step still waits for. Nodes outside of `from` matter only as the other side of
/// anti-entropy exchanges.
fn awaited(views: &[RegionView], from: Option<&str>, step: SyncStep) -> Option<String> {
    let sources: Vec<_> =
        views.iter().filter(|view| from.is_none_or(|from| view.region == from)).collect();
    let mut links = sources.iter().flat_map(|view| view.links.iter().flatten());
    let work = match step {
        SyncStep::Hints => {
            links.any(|link| link.has_hints).then(|| "the delivery of hints".to_owned())
        }
        SyncStep::Walks => {
            let count: u64 = links.map(|link| link.unsynced_count).sum();
            (count > 0).then(|| plural(count, "anti-entropy exchange"))
        }
    };

    let silent: Vec<_> =
        views.iter().filter(|view| view.links.is_none()).map(|view| view.name.as_str()).collect();
    if sources.is_empty() {
        Some("a layout".to_owned())
    } else if sources.iter().any(|view| view.links.is_none()) {
        Some(format!("a response of {}", silent.join(", ")))
    } else if silent.is_empty() {
        work
    } else {
        work.map(|work| format!("{work}; no response of {}", silent.join(", ")))
    }
}

/// Parses the name of a region or an area.
pub(crate) fn name(text: &str) -> Result<String, &'static str> {
    check_name(text).map(|()| text.to_owned()).map_err(|_| "must be 1 to 64 of a-z 0-9 _ -")
}

pub(super) fn regions_text(area: &Area, is_consistent: bool) -> String {
    area.regions_for(is_consistent).join(",") + if area.is_confined { " (confined)" } else { "" }
}

/// Formats a zone with its region, if it has one: `eu/rack-1`.
pub(super) fn zone_text(region: &str, zone: &str) -> String {
    if region.is_empty() { zone.to_owned() } else { format!("{region}/{zone}") }
}

const NAME_FIRST: &str = "`shoal region name NAME` names the region of the present nodes";
/// Each check asks all nodes.
const SYNC_POLL_EVERY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use shoal_protocol::id::NodeId;
    use shoal_protocol::region::RegionLink;

    use super::*;

    #[test]
    fn a_sync_waits_for_the_responses_hints_and_walks_of_its_sources_only() {
        let view = |region: &str, links| RegionView {
            node: NodeId(1),
            name: region.into(),
            region: region.into(),
            links,
        };
        let waits = |link: RegionLink, from: Option<&str>| {
            let views = [view("eu", Some(vec![link])), view("us", None)];
            [SyncStep::Hints, SyncStep::Walks].map(|step| awaited(&views, from, step).is_some())
        };
        assert_eq!(waits(RegionLink::default(), None), [true, true]);
        assert_eq!(waits(RegionLink::default(), Some("eu")), [false, false]);
        assert_eq!(
            waits(RegionLink { has_hints: true, ..RegionLink::default() }, Some("eu")),
            [true, false]
        );
        assert_eq!(
            waits(RegionLink { unsynced_count: 1, ..RegionLink::default() }, Some("eu")),
            [false, true]
        );
    }
}
