//! Random histories in which users join and leave groups, during partitions, crashes, pauses and
//! jumps of clocks.
//!
//! Shape: each *guest* is invited, accepts, and is removed, again and again. Each change is
//! repeated until it is acknowledged. All the time the guest reads, writes, watches and lists its
//! groups, and the admin writes keys that name their time. Rules, by what clients saw: a member is
//! never refused, and `mine` has its group. `REVOKE_WITHIN` after a removal, no new request
//! succeeds, and no new key is shown. Once the faults have ended, every change gets through.

use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::client::{BatchItem, ClientRequest, ClientResponse, DataRequest};
use shoal_protocol::conditional::{IdempotencyKey, Stamp};
use shoal_protocol::error::RequestError;
use shoal_protocol::group::{GroupChange, GroupRequest, GroupResponse, InvitationSecret};
use shoal_protocol::policy::GroupId;
use shoal_protocol::time::Instant;
use shoal_protocol::watch::Watch;

use super::{
    ADA, BOB, EVE, LOST, OPERATOR, TeamResponse, Teams, about_groups, addition, invitation,
    local_get, read, user_id, write,
};
use crate::cluster::dice::Dice;
use crate::cluster::paper::quiet_with;
use crate::cluster::scenario::{FaultKind, FaultProfile, NetworkProfile};
use crate::cluster::world::{World, client_clock};

/// One user in one group.
struct Guest {
    user: usize,
    group: GroupId,
    /// Whether the user is a member, and since when that is known; `None` while it changes.
    known: Option<(bool, Instant)>,
    secret: InvitationSecret,
    /// The next change, its earliest time, and its key once it was sent.
    change: GroupChange,
    change_at: Instant,
    idempotency_key: Option<IdempotencyKey>,
    /// The requests in flight: a change, a watch, and two others.
    open: [Option<(u64, Instant)>; 4],
    cursor: Option<Bytes>,
}

/// Plays the history of a seed, and returns the world with its findings and counts.
#[must_use]
pub fn run(seed: u64) -> World {
    use FaultKind::{Bridge, ClockJump, Crash, Freeze, Isolate, OneWay, SlowNode, Split};
    let mut dice = Dice::new(seed);
    let mut sim = quiet_with(dice.pick(&[3, 3, 5]), 0, |scenario| {
        scenario.clients = OPERATOR;
        scenario.skew_ms = dice.pick(&[0, 2_000]);
        scenario.network = NetworkProfile {
            delay_us: (200, 8_000),
            straggler_permille: 20,
            duplicate_permille: 5,
            ..NetworkProfile::CALM
        };
        let kinds = vec![Split, Bridge, Isolate, OneWay, Crash, Freeze, SlowNode, ClockJump];
        scenario.faults = FaultProfile {
            kinds,
            pause_ms: (500, 3_000),
            lasts_ms: (300, 3_000),
            from_start: false,
        };
    });
    sim.world.dice = dice;

    let mut teams = Teams::new(sim, Some(REVOKE_WITHIN));
    let groups = [teams.project(&[]), teams.project(&[])];
    let mut guests = [(BOB, 0), (EVE, 0), (BOB, 1)]
        .map(|(user, group)| Guest::new(&mut teams, user, groups[group]));
    teams.sim.world.calm = false;
    teams.sim.storm();

    let calm_at = teams.sim.world.now + Duration::from_secs(25);
    while guests.iter().any(|guest| guest.known.is_none_or(|(_, since)| since < calm_at)) {
        let world = teams.world();
        let now = world.now;
        let node = world.dice.index(world.nodes());
        let group = world.dice.pick(&groups);
        if now > calm_at + Duration::from_secs(60) {
            world.find("progress", "a change of a group does not get through");
            break;
        } else if now >= calm_at && teams.sim.is_stormy {
            teams.sim.calm();
        }
        if teams.world().dice.percent(40) {
            teams.send_within(ADA, node, write(teams.place(group, &now.0.to_string())), DEADLINE);
        }
        for guest in guests.iter_mut() {
            guest.step(&mut teams);
        }
        teams.pause_ms(100);
    }
    teams.world().inspect();
    teams.sim.world
}

impl Guest {
    fn new(teams: &mut Teams, user: usize, group: GroupId) -> Self {
        let secret = teams.secret();
        let known = Some((false, Instant(0)));
        let (change_at, idempotency_key, open, cursor) = Default::default();
        Self {
            user,
            group,
            known,
            secret,
            change: invitation(secret, "editor"),
            change_at,
            idempotency_key,
            open,
            cursor,
        }
    }

    fn step(&mut self, teams: &mut Teams) {
        let now = teams.world().now;
        for slot in 0..self.open.len() {
            if let Some((number, sent)) = self.open[slot] {
                // A change is repeated early, so that earlier attempts are still in flight.
                let patience = if slot == 0 { DEADLINE / 8 } else { DEADLINE };
                match teams
                    .responses
                    .remove(&number)
                    .or((sent + patience < now).then_some(Err(LOST)))
                {
                    None => continue,
                    Some(response) if slot == 0 => self.changed(teams, response),
                    Some(response) => self.check(teams.world(), sent, response),
                }
            }
            self.open[slot] = self.next_request(teams, slot).map(|(user, request)| {
                let world = teams.world();
                let node = world.dice.index(world.nodes());
                (teams.send_within(user, node, request, DEADLINE), now)
            });
        }
    }

    fn next_request(&mut self, teams: &mut Teams, slot: usize) -> Option<(usize, ClientRequest)> {
        let place = teams.place(self.group, "0");
        let request = match (slot, teams.world().dice.below(12)) {
            (0, _) => {
                return (self.change_at <= teams.world().now)
                    .then(|| self.next_change(teams.world()));
            }
            (1, 0..6) => {
                let watch = Watch::new(teams.place(self.group, ""), self.cursor.clone());
                ClientRequest::Data(DataRequest::Watch(watch))
            }
            (_, 0 | 1) => read(place),
            (_, 2) => write(place),
            (_, 3) => ClientRequest::Batch(vec![
                BatchItem::Get(local_get(place.clone())),
                BatchItem::Operate(addition(place)),
            ]),
            (_, 4) => about_groups(GroupRequest::Mine),
            _ => return None,
        };
        Some((self.user, request))
    }

    fn next_change(&mut self, world: &mut World) -> (usize, ClientRequest) {
        let key = IdempotencyKey {
            slot: world.dice.number(),
            stamp: Stamp::of(client_clock(world.now, 0).wall),
        };
        let change = self.change.clone();
        let idempotency_key = Some(*self.idempotency_key.get_or_insert(key));
        self.known.take_if(|_| !matches!(change, GroupChange::Invite { .. }));
        let by = if matches!(change, GroupChange::Accept(_) | GroupChange::Leave) {
            self.user
        } else {
            ADA
        };
        (by, about_groups(GroupRequest::Change { group: self.group, change, idempotency_key }))
    }

    fn changed(&mut self, teams: &mut Teams, response: TeamResponse) {
        let secret = teams.secret();
        let world = teams.world();
        match response {
            Ok(_) => self.idempotency_key = None,
            Err(RequestError::IdempotencyKeyRefused { idempotency_key }) => {
                self.idempotency_key = Some(idempotency_key);
                return;
            }
            // The removal of another guest has ended the link.
            Err(error) if error.code() == "invitation_invalid" => {
                self.secret = secret;
                self.change = invitation(secret, "editor");
                self.idempotency_key = None;
                self.known = Some((false, world.now));
                return;
            }
            Err(error) if error.is_retryable() => return world.count("changes of groups repeated"),
            Err(error) => {
                return world.find("groups", format!("{:?} is refused: {error}", self.change));
            }
        }

        let has_joined = matches!(self.change, GroupChange::Accept(_));
        self.change = match self.change {
            GroupChange::Invite { .. } => GroupChange::Accept(self.secret),
            GroupChange::Accept(_) if world.dice.percent(30) => GroupChange::Leave,
            GroupChange::Accept(_) => GroupChange::Remove(user_id(self.user)),
            _ => {
                self.secret = secret;
                invitation(secret, "editor")
            }
        };
        self.known.get_or_insert((has_joined, world.now));
        self.change_at = world.now + world.dice.millis((0, 2_500));
    }

    /// Checks the response to a request for data or for the user's groups.
    fn check(&mut self, world: &mut World, sent: Instant, response: TeamResponse) {
        let mut newest = sent;
        let is_allowed = match response {
            Ok(ClientResponse::Batch(items)) => {
                for item in items {
                    self.check(world, sent, item);
                }
                return;
            }
            Ok(ClientResponse::Group(response)) => {
                let GroupResponse::Mine(mine) = *response else {
                    return world.find("groups", "`mine` is no list");
                };
                if mine.unavailable.contains(&self.group) {
                    return;
                }
                mine.groups.iter().any(|membership| membership.id == self.group)
            }
            Ok(ClientResponse::Changes(changes)) => {
                let times = changes
                    .rows
                    .iter()
                    .filter_map(|row| str::from_utf8(&row.key).ok()?.parse().ok());
                newest = times.map(Instant).fold(sent, Instant::max);
                self.cursor = changes.cursor;
                true
            }
            Ok(_) => true,
            Err(RequestError::Forbidden { .. }) => false,
            Err(error) if error.is_retryable() => return,
            Err(error) => return world.find("groups", format!("a request is given up: {error}")),
        };

        let what = format!("user {}, {:?}, request of {sent:?}", self.user, self.known);
        match (self.known, is_allowed) {
            (Some((true, since)), false) if since <= sent => {
                world.find("a member is refused", what)
            }
            (Some((false, since)), true) if since + REVOKE_WITHIN < newest => {
                world.find("a former member is served", what)
            }
            (Some((true, _)), true) => world.count("members served"),
            (Some((false, _)), false) => world.count("former members refused"),
            _ => {}
        }
    }
}

/// Shorter than most faults.
const REVOKE_WITHIN: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(4);
