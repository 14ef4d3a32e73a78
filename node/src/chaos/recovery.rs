//! Decides from the reports of all nodes whether a cluster has recovered from its faults.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use shoal_client::{Client, Liveness};
use shoal_protocol::healing::RepairView;

/// Checks whether all nodes have recovered. `probes` has an unrouted client of each node.
///
/// # Errors
/// The first condition that does not hold.
pub async fn is_whole(probes: &[Client]) -> Result<(), String> {
    let statuses = join_all(probes.iter().map(Client::status)).await;
    let statuses =
        statuses.into_iter().collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    for viewer in &statuses {
        viewer.serving.clone().map_err(|why| format!("{}: {why}", viewer.name))?;
        for other in &statuses {
            let Some(seen) =
                viewer.members.iter().find(|member| member.endpoint.node == other.node)
            else {
                return Err(format!("{} does not know {}", viewer.name, other.name));
            };
            // A node may not have noticed yet that another one has lost its data. Then it still
            // reports the lost store.
            let is_new = seen.incarnation == Some(other.incarnation);
            let conditions = [
                (seen.liveness == Liveness::Alive && seen.linked, "is unreachable"),
                (seen.in_layout, "is not in the layout"),
                (!seen.catching_up, "is catching up"),
                (is_new, "still has its earlier store"),
            ];
            if let Some((_, lack)) = conditions.into_iter().find(|(holds, _)| !holds) {
                return Err(format!("{} says that {} {lack}", viewer.name, other.name));
            }
        }
        if viewer.under_replicated_partitions > 0 {
            return Err(format!("{} says that partitions are under-replicated", viewer.name));
        }
    }
    Ok(())
}

/// Checks that every two holders of every partition were equal less than `seconds` ago. Either of
/// them may report that.
pub(crate) fn agree_within(views: &[RepairView], seconds: u64) -> Result<(), String> {
    let mut pairs = BTreeMap::<_, bool>::new();
    for view in views {
        for exchange in view.report.iter().flat_map(|report| &report.anti_entropy) {
            let pair =
                (exchange.partition, view.node.min(exchange.peer), view.node.max(exchange.peer));
            *pairs.entry(pair).or_default() |=
                exchange.clean_s.is_some_and(|age_s| age_s < seconds);
        }
    }
    // A node that has left the cluster shares no partition, and need not respond.
    let is_holder =
        |view: &RepairView| pairs.keys().any(|(_, one, other)| [*one, *other].contains(&view.node));
    if let Some(silent) = views.iter().find(|view| view.report.is_none() && is_holder(view)) {
        return Err(format!("{} does not respond", silent.name));
    }
    match pairs.values().filter(|is_equal| !**is_equal).count() {
        0 => Ok(()),
        count => Err(format!("{count} of {} pairs of replicas were not found equal", pairs.len())),
    }
}

#[cfg(test)]
mod tests {
    use shoal_protocol::healing::{ExchangeStatus, RepairReport};
    use shoal_protocol::id::{NodeId, Partition, ReplicationClass};

    use super::*;

    #[test]
    fn replicas_agree_only_by_a_recent_exchange_and_if_all_holders_respond() {
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 0 };
        let view = |node, peer, clean_s| {
            let anti_entropy =
                vec![ExchangeStatus { partition, peer: NodeId(peer), clean_s, held_s: 9 }];
            let report = Some(RepairReport { anti_entropy, ..RepairReport::default() });
            RepairView { node: NodeId(node), name: String::new(), report }
        };
        assert!(agree_within(&[view(1, 2, Some(4)), view(2, 1, None)], 5).is_ok());
        assert!(agree_within(&[view(1, 2, Some(5)), view(2, 1, None)], 5).is_err());
        assert!(
            agree_within(
                &[view(1, 2, Some(4)), RepairView { report: None, ..view(2, 1, None) }],
                5
            )
            .is_err()
        );
    }
}
