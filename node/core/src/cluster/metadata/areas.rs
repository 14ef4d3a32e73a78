//! Areas: how a new keyspace gets one, and how an operator changes their regions.
//!
//! An *area* is a named list of the regions that store a keyspace. Replication classes refer to it
//! by a number of one byte, and the number is free again when no keyspace uses it. Two nodes could
//! pick the same number at the same time. So a proposed keyspace only *claims* the number. Once a
//! majority has stored the proposal, its creator knows every earlier claim, and publishes the area
//! if there is no conflict.
//!
//! Source: docs/design/regions.md#areas.
//!
//! Invariant: a number changes its meaning only while no keyspace uses it.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::client::{KeyspaceInfo, KeyspaceSpec};
use shoal_protocol::error::RequestError;
use shoal_protocol::layout::{AreaRecord, Intent, NodeRole, NodeState};
use shoal_protocol::region::{Area, REGIONS_COUNT_MAX, check_name};
use shoal_protocol::time::Hlc;

use super::keyspaces::KeyspaceRecord;
use super::state::{MetadataState, fingerprint};

/// The area that a proposed keyspace will use.
#[derive(Clone, Debug)]
pub(super) enum AreaClaim {
    Default,
    /// An existing area. Its generation shows later whether the number still means the same area.
    Shared(u64),
    /// An area that is published with the keyspace, and the time of the claim.
    New(Area, Hlc),
}

impl MetadataState {
    /// Returns the areas that are in use, by number; none if no region is named.
    #[must_use]
    pub fn areas(&self) -> BTreeMap<u8, AreaRecord> {
        let mut areas = self.intent().areas;
        let used = self.used_areas();
        areas.retain(|number, _| used.contains(number));
        areas
    }

    /// Returns the intent of the target.
    pub(super) fn intent(&self) -> Intent {
        self.target().map(|target| target.intent().clone()).unwrap_or_default()
    }

    fn used_areas(&self) -> BTreeSet<u8> {
        let established = self.keyspaces.records.values().filter(|record| record.is_established);
        established.map(area_of).chain([0]).collect()
    }

    fn area_named(&self, name: &str) -> Option<(u8, AreaRecord)> {
        self.areas().into_iter().find(|(_, record)| record.area.name == name)
    }

    /// Chooses the area of a new keyspace, and completes its class.
    pub(super) fn claim_area(
        &self,
        spec: &mut KeyspaceSpec,
        wanted: Option<Area>,
        hlc: Hlc,
    ) -> Result<AreaClaim, RequestError> {
        let intent = self.intent();
        // A consistent keyspace is marked as spread over regions even if there are none yet,
        // because its class never changes.
        spec.class.is_spread = spec.kind.has_votes();
        spec.class.area = 0;
        let Some(wanted) = wanted else { return Ok(AreaClaim::Default) };
        let name = &wanted.name;
        check_name(name)?;

        // An existing area is shared, unless the request contradicts its settings.
        if let Some((number, known)) = self.area_named(name) {
            let has_other_regions =
                !wanted.regions.is_empty() && wanted.regions != known.area.regions;
            let has_other_consistent_regions = wanted
                .consistent_regions
                .as_ref()
                .is_some_and(|wanted| wanted != known.area.regions_for(true));
            let lacks_confinement = wanted.is_confined && !known.area.is_confined;
            if has_other_regions || has_other_consistent_regions || lacks_confinement {
                return Err(bad(format!(
                    "area `{name}` exists with other settings; name another area, or free the dropped keyspaces that use it"
                )));
            }
            spec.class.area = number;
            return Ok(AreaClaim::Shared(known.generation));
        }
        if name == Area::DEFAULT {
            return Err(bad(UNNAMED.into()));
        }
        check_regions(&wanted, &intent)?;
        // A majority over two regions fails with either of them. So later consistent keyspaces of
        // the area avoid that, unless the creator has asked for it with one.
        let wanted = if spec.class.is_spread { wanted } else { wanted.avoiding_two_regions() };
        let name = &wanted.name;

        // Search for a free number from a hash of the name. Concurrent claims for one name then get
        // the same number and see their conflict, and those for different names rarely collide.
        let claimed: BTreeSet<u8> = self.keyspaces.records.values().map(area_of).collect();
        let start = fingerprint(name.as_bytes()) as u8;
        let free = (start..=u8::MAX)
            .chain(0..start)
            .find(|number| *number != 0 && !claimed.contains(number));
        let max = u64::from(u8::MAX);
        spec.class.area = intent.area_named(name).or(free).ok_or_else(|| RequestError::Limit {
            limit: "areas".into(),
            actual: max + 1,
            max,
        })?;
        Ok(AreaClaim::New(wanted, hlc))
    }

    /// Checks a claim that a majority holds, and publishes a new area. Returns false while too many
    /// layouts are active.
    pub(super) fn settle_claim(
        &mut self,
        info: &KeyspaceInfo,
        claim: &AreaClaim,
    ) -> Result<bool, RequestError> {
        let intent = self.intent();
        let number = info.spec.class.area;
        let is_valid = match claim {
            AreaClaim::Default => true,
            AreaClaim::Shared(generation) => {
                self.areas().get(&number).is_some_and(|known| known.generation == *generation)
            }
            AreaClaim::New(area, _) => {
                check_regions(area, &intent)?;
                intent.area_named(&area.name).is_none_or(|known| known == number)
                    && self
                        .keyspaces
                        .records
                        .iter()
                        .all(|(id, other)| *id == info.id || area_of(other) != number)
            }
        };
        if !is_valid {
            return Err(RequestError::NotServing {
                reason: "the areas were changed at the same time; try again".into(),
            });
        }

        let AreaClaim::New(area, hlc) = claim else { return Ok(true) };

        // The generation must exceed that of every earlier use of the number.
        let generation = intent
            .areas
            .get(&number)
            .map_or(0, |last| last.generation)
            .saturating_add(1)
            .max(hlc.0);
        let areas =
            BTreeMap::from([(number, AreaRecord { generation, revision: 0, area: area.clone() })]);
        Ok(self.may_publish() && self.publish(&Intent { areas, ..Intent::default() }, |_| false))
    }

    /// Returns the change that gives an area these settings.
    pub(super) fn area_change(&self, area: Area) -> Result<Intent, RequestError> {
        let Some((number, known)) = self.area_named(&area.name) else {
            let unknown =
                format!("no keyspace uses an area `{:.64}`; see `shoal region status`", area.name);
            return Err(bad(if area.name == Area::DEFAULT { UNNAMED.into() } else { unknown }));
        };
        check_regions(&area, &self.intent())?;
        Ok(Intent {
            areas: BTreeMap::from([(number, known.changed_to(area))]),
            ..Intent::default()
        })
    }

    /// Returns the change that puts all nodes without a region into this one.
    pub(super) fn region_naming(&self, region: &str) -> Result<Intent, RequestError> {
        check_name(region)?;
        self.check_nothing_staged()?;
        let intent = self.intent();
        let mut change = roles_changed(&intent, "", |role| role.region = region.into());
        if change.nodes.is_empty() && !intent.has_members_in(region) {
            return Err(refused("all nodes have a region, and that never changes".into()));
        }

        let unnamed = AreaRecord::first(vec![String::new()]);
        let known = intent.areas.get(&0).unwrap_or(&unnamed);
        let area = Area { regions: renamed(&known.area.regions, region), ..known.area.clone() };
        let area = area.with_consistent_regions(renamed(known.area.regions_for(true), region));
        change.areas.insert(0, known.changed_to(area));
        Ok(change)
    }

    /// Returns the change by which a region's nodes leave. It stays only in the areas that have no
    /// other region.
    pub(super) fn region_removal(&self, region: &str) -> Result<Intent, RequestError> {
        check_name(region)?;
        let mut change =
            roles_changed(&self.intent(), region, |role| role.state = NodeState::Leaving);
        if change.nodes.is_empty() {
            return Err(refused(format!(
                "no node is in region `{region}`; see `shoal region status`"
            )));
        }
        if self.intent().holders().iter().all(|(_, role)| role.region == region) {
            return Err(refused(format!("`{region}` is the only region")));
        }
        for (number, known) in self.areas() {
            let mut regions = known.area.regions.clone();
            regions.retain(|listed| listed != region);
            if !regions.is_empty() {
                change.areas.insert(number, known.changed_to(known.area.with_regions(regions)));
            }
        }
        Ok(change)
    }

    /// Refuses a change that takes the last member from an area.
    pub(super) fn check_areas_keep_members(&self, change: &Intent) -> Result<(), RequestError> {
        let before = self.intent();
        let after = before.join(change);
        self.check_consistent_regions_keep_members(&before, &after)?;
        let has_members = |intent: &Intent, area: u8| {
            intent.regions_of(area).iter().any(|one| intent.has_members_in(one))
        };
        let emptied = self
            .used_areas()
            .into_iter()
            .find(|area| has_members(&before, *area) && !has_members(&after, *area));
        emptied.map_or(Ok(()), |number| {
            let name = before.area(number).map_or(Area::DEFAULT, |area| area.name.as_str());
            Err(refused(format!(
                "no node would be left to hold the data of area `{name}`; add a node or a region to it first, or drop its keyspaces with `--now`"
            )))
        })
    }

    /// Refuses a change after which consistent keyspaces would fall back to all regions of their
    /// area.
    fn check_consistent_regions_keep_members(
        &self,
        before: &Intent,
        after: &Intent,
    ) -> Result<(), RequestError> {
        let records = self.keyspaces.records.values();
        for record in
            records.filter(|record| record.is_established && record.created_as.class.is_spread)
        {
            let number = area_of(record);
            let is_at_home = |intent: &Intent| {
                let home = intent.area(number).and_then(|area| area.consistent_regions.as_ref());
                home.is_none_or(|home| home.iter().any(|region| intent.has_members_in(region)))
            };
            if let Some(area) =
                after.area(number).filter(|_| is_at_home(before) && !is_at_home(after))
            {
                return Err(refused(format!(
                    "no node would be left to hold the consistent keyspaces of area `{0}`; move them first, with \
                     `shoal area set {0} --consistent-regions REGION`",
                    area.name
                )));
            }
        }
        Ok(())
    }

    fn check_nothing_staged(&self) -> Result<(), RequestError> {
        if self.staged().is_empty() {
            Ok(())
        } else {
            Err(refused("commit the staged changes first".into()))
        }
    }
}

/// Returns the roles of a region's nodes after a change.
fn roles_changed(intent: &Intent, region: &str, change: impl Fn(&mut NodeRole)) -> Intent {
    let mut nodes = intent.nodes.clone();
    nodes.retain(|_, role| role.region == region);
    for role in nodes.values_mut() {
        let before = role.clone();
        change(role);
        role.revision = role.revision.saturating_add(u32::from(!role.means(&before)));
    }
    Intent::of(nodes)
}

/// Returns a list of regions in which the unnamed one has this name.
fn renamed(regions: &[String], name: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let named = regions.iter().map(|region| if region.is_empty() { name } else { region.as_str() });
    named.filter(|region| seen.insert(*region)).map(str::to_owned).collect()
}

fn check_regions(area: &Area, intent: &Intent) -> Result<(), RequestError> {
    let count = area.regions.len();
    if !(1..=REGIONS_COUNT_MAX).contains(&count) || BTreeSet::from_iter(&area.regions).len() < count
    {
        return Err(bad(format!(
            "area `{}` needs 1 to {REGIONS_COUNT_MAX} different regions",
            area.name
        )));
    }
    let consistent = area.regions_for(true);
    if let Some(unknown) = consistent.iter().find(|region| !area.lists(region)) {
        return Err(bad(format!(
            "`{unknown}` is not a region of area `{}`, which has {}; its consistent keyspaces can lie only in these",
            area.name,
            area.regions.join(",")
        )));
    }
    if consistent.is_empty() || BTreeSet::from_iter(consistent).len() < consistent.len() {
        return Err(bad(format!(
            "the consistent keyspaces of area `{}` need at least one region, and each only once",
            area.name
        )));
    }
    for region in &area.regions {
        check_name(region)?;
        if !intent.has_members_in(region) {
            return Err(bad(format!(
                "no member is in region `{region}`; see `shoal region status`"
            )));
        }
    }
    Ok(())
}

const fn area_of(record: &KeyspaceRecord) -> u8 {
    record.created_as.class.area
}

const fn bad(reason: String) -> RequestError {
    RequestError::BadRequest { reason }
}

const fn refused(reason: String) -> RequestError {
    RequestError::LayoutRefused { reason }
}

const UNNAMED: &str = "the first nodes have no region; run `shoal region name NAME` first";
