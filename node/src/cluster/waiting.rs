//! `--wait`: follows a rebalancing until all data has moved.
//!
//! That can take hours, so there is no timeout, and the wait outlasts restarts of nodes. Progress goes to standard error.
//! Invariant: a holder that lacked data is waited for until it says that it has all, also while it does not respond.
//! So is a holder that the command names, because no other node knows whether its disk is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use shoal_client::Client;
use shoal_protocol::client::{MemberView, Status};
use shoal_protocol::cluster::Layouts;
use shoal_protocol::healing::{RepairReport, RepairView};
use shoal_protocol::id::NodeId;
use shoal_protocol::layout::NodeState;
use shoal_server::json::reports::{Names, total_progress};

use super::transfer::line;
use crate::terminal::failure::{Failure, NOT_SERVING};
use crate::terminal::output::note;
use crate::terminal::progress;

/// Waits until only one layout is left, all data has moved, and the `named` holders confirm that. Returns the layout.
pub(super) async fn settled(client: &Client, named: &[NodeId]) -> Result<Layouts, Failure> {
    let (bar, began) = (progress::message(), Instant::now());
    let (mut receivers, mut note_at) = (Receivers::default(), began + PAUSE_MAX);
    loop {
        let (layouts, members, views, status) = look(client).await?;
        let is_holder = |node: NodeId| status.members.iter().any(|one| one.endpoint.node == node && one.in_layout);
        receivers.update(&views, is_holder);
        let unconfirmed = named
            .iter()
            .filter(|node| !holds_nothing(&layouts, **node))
            .find_map(|node| unconfirmed(*node, &members, &views));
        if layouts.active.len() <= 1
            && layouts.parting.is_empty()
            && receivers.lacking.is_empty()
            && unconfirmed.is_none()
        {
            bar.finish_and_clear();
            for silent in views.iter().filter(|view| view.report.is_none() && is_holder(view.node)) {
                note(format_args!("note: {} does not respond, and may still lack its data", silent.name));
            }
            return Ok(layouts);
        }
        if status.metrics.iter().any(|(name, count)| name == "lost_votes_partitions" && *count > 0) {
            let failure = Failure::new(
                NOT_SERVING,
                "the change was made, but cannot complete while replicas of consistent keys have lost their votes",
            );
            return Err(failure.hint("`shoal status` says what to do"));
        }

        let text = receivers.describe(&views, unconfirmed, !bar.is_hidden());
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
    let mut seen = members.iter().filter(|view| view.node == node).flat_map(|view| &view.members).flatten();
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
async fn look(client: &Client) -> Result<(Layouts, Vec<MemberView>, Vec<RepairView>, Status), Failure> {
    let began = Instant::now();
    loop {
        let seen = async {
            Ok::<_, Failure>((
                client.layouts().await?,
                client.member_views().await?,
                client.repair().await?,
                client.status().await?,
            ))
        };
        match seen.await {
            Err(failure) if began.elapsed() < OUTAGE_MAX && failure.code() != "unauthenticated" => {
                tokio::time::sleep(PAUSE_MAX).await;
            }
            seen => return seen.map_err(|failure| failure.hint("rebalancing continues: see `shoal cluster status`")),
        }
    }
}

/// The nodes that receive data.
#[derive(Default)]
struct Receivers {
    lacking: BTreeSet<NodeId>,
    /// What each node last reported as done. One that has finished no longer reports it.
    done_bytes: BTreeMap<NodeId, u64>,
}

impl Receivers {
    fn update(&mut self, views: &[RepairView], is_holder: impl Fn(NodeId) -> bool) {
        let lacks = |view: &&RepairView| match &view.report {
            Some(report) => lacks_partitions(report, views),
            None => self.lacking.contains(&view.node) && is_holder(view.node),
        };
        self.lacking = views.iter().filter(lacks).map(|view| view.node).collect();
    }

    fn describe(&mut self, views: &[RepairView], unconfirmed: Option<String>, with_bar: bool) -> String {
        if let Some(silent) = views.iter().find(|view| view.report.is_none() && self.lacking.contains(&view.node)) {
            return format!("waiting for {}, which does not respond", silent.name);
        }
        let mut progress = total_progress(views);
        let each = views.iter().filter_map(|view| Some((view.node, view.report.as_ref()?.progress)));
        self.done_bytes.extend(each.filter(|(_, one)| one.is_transfer).map(|(node, one)| (node, one.bytes_done)));
        progress.bytes_done = self.done_bytes.values().sum();
        let text = if progress.left > 0 {
            line(&progress, with_bar)
        } else {
            unconfirmed.unwrap_or_else(|| "waiting: see `shoal cluster status`".to_owned())
        };
        let mut failing = views.iter().flat_map(|view| &view.report).flat_map(|report| &report.failing);
        match failing.find(|one| one.is_stalled) {
            Some(stalled) => format!("{text}; repair is stalled, because {}", stalled.cause),
            None => text,
        }
    }
}

/// Returns whether a node receives a partition, or has one that it has never found equal to that of another holder which
/// runs. A layout is retired as soon as a quorum has its data, and the last holder then gets it by anti-entropy.
fn lacks_partitions(report: &RepairReport, views: &[RepairView]) -> bool {
    let runs = |node: NodeId| views.iter().any(|view| view.node == node && view.report.is_some());
    let equal: BTreeSet<_> = report.anti_entropy.iter().filter_map(|one| one.clean_s.map(|_| one.partition)).collect();
    report.progress.is_transfer
        || report.anti_entropy.iter().any(|one| runs(one.peer) && !equal.contains(&one.partition))
}

/// The pause between two checks grows with the wait, because each one asks all nodes.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Time between two lines of progress without a terminal.
const NOTE_PERIOD: Duration = Duration::from_secs(10);
/// The wait fails when no node has responded for this long. Guess: enough for a reboot.
const OUTAGE_MAX: Duration = Duration::from_mins(5);

#[cfg(test)]
mod tests {
    use shoal_protocol::client::{MemberStatus, NodeEndpoint};
    use shoal_protocol::healing::{ExchangeStatus, RepairProgress};
    use shoal_protocol::id::{Partition, ReplicationClass};
    use shoal_protocol::member::{Liveness, Presence};

    use super::*;

    /// Takes for each peer of node 1 whether it runs, and when both were equal.
    fn views(peers: [(bool, Option<u64>); 2]) -> Vec<RepairView> {
        let partition = Partition { class: ReplicationClass { n: 3, r: 0, w: 0 }, index: 0 };
        let compared =
            (2..).zip(peers).map(|(n, (_, clean_s))| ExchangeStatus { partition, peer: NodeId(n), clean_s, held_s: 0 });
        let own = Some(RepairReport { anti_entropy: compared.collect(), ..RepairReport::default() });
        let reports = [own].into_iter().chain(peers.map(|(runs, _)| runs.then(RepairReport::default)));
        (1..).zip(reports).map(|(n, report)| RepairView { node: NodeId(n), name: format!("n{n}"), report }).collect()
    }

    #[test]
    fn data_has_moved_when_each_holder_was_equal_to_one_that_runs() {
        let lacks = |peers| lacks_partitions(views(peers)[0].report.as_ref().unwrap(), &views(peers));
        assert!(lacks([(true, None), (false, None)]));
        assert!(!lacks([(true, None), (true, Some(0))]) && !lacks([(false, None), (false, None)]));
    }

    #[test]
    fn a_named_node_is_waited_for_until_it_says_that_it_has_caught_up() {
        let node = NodeId(3);
        let reason = |runs, in_layout, catching_up| {
            let own = MemberStatus {
                endpoint: NodeEndpoint {
                    node,
                    name: "n3".into(),
                    zone: String::new(),
                    weight: 1,
                    addresses: Vec::new(),
                },
                liveness: Liveness::Alive,
                linked: true,
                version: String::new(),
                incarnation: None,
                in_layout,
                catching_up,
                presence: Presence::Stays,
                round_trip_us: None,
                warnings: Vec::new(),
                progress: RepairProgress::default(),
            };
            let members = [MemberView { node, name: "n3".into(), members: Some(vec![own]) }];
            unconfirmed(node, &members, &views([(runs, Some(0)); 2]))
        };
        assert_eq!(reason(false, true, false).unwrap(), "waiting for n3, which does not respond");
        assert_eq!(reason(true, false, false).unwrap(), "waiting for n3, which has not joined yet");
        assert_eq!(reason(true, true, true).unwrap(), "waiting for n3, which is catching up");
        assert_eq!(reason(true, true, false), None);
    }

    #[test]
    fn a_receiver_that_stops_is_waited_for_until_it_is_removed() {
        let (mut receivers, mut views) = (Receivers::default(), views([(true, None); 2]));
        receivers.update(&views, |_| true);
        views[0].report = None;
        receivers.update(&views, |_| true);
        assert_eq!(receivers.describe(&views, None, false), "waiting for n1, which does not respond");
        receivers.update(&views, |_| false);
        assert!(receivers.lacking.is_empty());
    }
}
