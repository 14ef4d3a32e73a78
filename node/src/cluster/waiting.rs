//! `--wait`: follows a rebalancing until all data has moved, and no partition is under-replicated.
//!
//! That can take hours, so there is no timeout, and the wait outlasts restarts of nodes. Progress
//! goes to standard error.
//! Invariant: a holder that the command names must itself confirm that it has joined and caught up.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use shoal_client::Client;
use shoal_protocol::client::{MemberView, Status};
use shoal_protocol::cluster::Layouts;
use shoal_protocol::healing::RepairView;
use shoal_protocol::id::NodeId;
use shoal_protocol::layout::NodeState;
use shoal_server::json::reports::{Names, total_progress};

use super::redundancy::summary;
use super::transfer::line;
use crate::terminal::failure::{Failure, NOT_SERVING};
use crate::terminal::output::note;
use crate::terminal::progress;

/// Waits until only one layout is left, all replicas are complete, and the `named` holders confirm
/// that. Returns the layout.
pub(super) async fn wait_until_settled(
    client: &Client,
    named: &[NodeId],
) -> Result<Layouts, Failure> {
    let bar = progress::message();
    let began = Instant::now();
    let mut receivers = Receivers::default();
    let mut note_at = began + PAUSE_MAX;
    loop {
        let (layouts, members, views, status) = fetch_state(client).await?;
        let unconfirmed = named
            .iter()
            .filter(|node| !holds_nothing(&layouts, **node))
            .find_map(|node| unconfirmed(*node, &members, &views));
        let awaited = unconfirmed.or_else(|| {
            (status.under_replicated_partitions > 0)
                .then(|| format!("waiting for {}", summary(&status)))
        });

        // The change is complete when the old layout is gone, no leaving node holds hints, no data
        // moves, and nothing else is awaited.
        let is_moving =
            views.iter().flat_map(|view| &view.report).any(|report| report.progress.is_transfer);
        if layouts.active.len() <= 1
            && layouts.parting.is_empty()
            && !is_moving
            && awaited.is_none()
        {
            bar.finish_and_clear();
            return Ok(layouts);
        }

        // Waiting would never end, because this needs a decision of the operator.
        if status.metrics.iter().any(|(name, count)| name == "lost_votes_partitions" && *count > 0)
        {
            let failure = Failure::new(
                NOT_SERVING,
                "the change was made, but cannot complete while replicas of consistent keys have lost their votes",
            );
            return Err(failure.hint("`shoal status` says what to do"));
        }

        let text = receivers.describe(&views, awaited, !bar.is_hidden());
        if bar.is_hidden() && Instant::now() >= note_at {
            note_at = Instant::now() + NOTE_PERIOD;
            note(&text);
        }
        bar.set_message(text);
        tokio::time::sleep((began.elapsed() / 20).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

fn holds_nothing(layouts: &Layouts, node: NodeId) -> bool {
    let role = layouts.nodes.iter().find(|one| one.node == node).and_then(|one| one.role.as_ref());
    role.is_some_and(|role| role.state != NodeState::Active || role.weight == 0)
}

/// Returns what to wait for, unless the node itself says that it is a member and has caught up.
fn unconfirmed(node: NodeId, members: &[MemberView], views: &[RepairView]) -> Option<String> {
    let mut seen =
        members.iter().filter(|view| view.node == node).flat_map(|view| &view.members).flatten();
    let has_report = views.iter().any(|view| view.node == node && view.report.is_some());
    let reason = match seen.find(|own| own.endpoint.node == node).filter(|_| has_report) {
        None => "does not respond",
        Some(own) if !own.in_layout => "has not joined yet",
        Some(own) if own.catching_up => "is catching up",
        Some(_) => return None,
    };
    Some(format!("waiting for {}, which {reason}", Names::of(views).name(node)))
}

/// Asks for the members before the repair, because a node misses no partition until it has joined.
async fn fetch_state(
    client: &Client,
) -> Result<(Layouts, Vec<MemberView>, Vec<RepairView>, Status), Failure> {
    let ask = async || {
        Ok((
            client.layouts().await?,
            client.member_views().await?,
            client.repair().await?,
            client.status().await?,
        ))
    };
    retry_during_outage(None, ask)
        .await
        .map_err(|failure| failure.hint("rebalancing continues: see `shoal cluster status`"))
}

/// Repeats requests that fail, for as long as a node needs to restart, or for `within` if that is
/// less.
pub(super) async fn retry_during_outage<T>(
    within: Option<Duration>,
    ask: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let began = Instant::now();
    loop {
        match ask().await {
            Err(failure)
                if began.elapsed() < within.unwrap_or(OUTAGE_MAX).min(OUTAGE_MAX)
                    && !["unauthenticated", "forbidden", "bad_request"]
                        .contains(&failure.code()) =>
            {
                tokio::time::sleep(PAUSE_MAX).await;
            }
            seen => return seen,
        }
    }
}

/// The nodes that receive data.
#[derive(Default)]
struct Receivers {
    /// What each node last reported as done. One that has finished no longer reports it.
    done_bytes: BTreeMap<NodeId, u64>,
}

impl Receivers {
    fn describe(
        &mut self,
        views: &[RepairView],
        awaited: Option<String>,
        with_bar: bool,
    ) -> String {
        let mut progress = total_progress(views);
        let each =
            views.iter().filter_map(|view| Some((view.node, view.report.as_ref()?.progress)));
        self.done_bytes.extend(
            each.filter(|(_, one)| one.is_transfer).map(|(node, one)| (node, one.bytes_done)),
        );
        progress.bytes_done = self.done_bytes.values().sum();
        let is_any_silent = views.iter().any(|view| view.report.is_none());
        let text = match awaited {
            Some(awaited) if progress.left == 0 => awaited,
            None if progress.left == 0 => "waiting: see `shoal cluster status`".to_owned(),
            Some(awaited) if is_any_silent => format!("{}; {awaited}", line(&progress, with_bar)),
            Some(_) | None => line(&progress, with_bar),
        };
        let mut failing =
            views.iter().flat_map(|view| &view.report).flat_map(|report| &report.failing);
        match failing.find(|one| one.is_stalled) {
            Some(stalled) => format!("{text}; repair is stalled, because {}", stalled.cause),
            None => text,
        }
    }
}

/// The pause between two checks grows with the wait, because each one asks all nodes.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Time between two lines of progress without a terminal.
pub(super) const NOTE_PERIOD: Duration = Duration::from_secs(10);
/// The wait fails when no node has responded for this long. Guess: enough for a reboot. A shorter
/// time ends the command while the change goes on; a longer one hides a lasting outage for longer.
const OUTAGE_MAX: Duration = Duration::from_mins(5);

#[cfg(test)]
mod tests {
    use shoal_protocol::client::{MemberStatus, NodeEndpoint};
    use shoal_protocol::healing::{RepairProgress, RepairReport};
    use shoal_protocol::member::{Liveness, MemberCondition, Presence};

    use super::*;

    #[test]
    fn a_named_node_is_waited_for_until_it_says_that_it_has_caught_up() {
        let node = NodeId(3);
        let reason = |runs: bool, in_layout, catching_up| {
            let own = MemberStatus {
                endpoint: NodeEndpoint {
                    node,
                    name: "n3".into(),
                    zone: String::new(),
                    weight: 1,
                    addresses: Vec::new(),
                    region: String::new(),
                },
                liveness: Liveness::Alive,
                linked: true,
                version: String::new(),
                incarnation: None,
                in_layout,
                catching_up,
                presence: Presence::Stays,
                condition: MemberCondition::Working,
                round_trip_us: None,
                warnings: Vec::new(),
                progress: RepairProgress::default(),
            };
            let members = [MemberView { node, name: "n3".into(), members: Some(vec![own]) }];
            unconfirmed(
                node,
                &members,
                &[RepairView { node, name: "n3".into(), report: runs.then(RepairReport::default) }],
            )
        };
        assert_eq!(reason(false, true, false).unwrap(), "waiting for n3, which does not respond");
        assert_eq!(reason(true, false, false).unwrap(), "waiting for n3, which has not joined yet");
        assert_eq!(reason(true, true, true).unwrap(), "waiting for n3, which is catching up");
        assert_eq!(reason(true, true, false), None);
    }
}
