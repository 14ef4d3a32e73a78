//! The signing keys of login providers (*issuers*): when this node fetches them, and which ones it
//! trusts.
//!
//! Users log in with tokens that a provider has signed, and the provider publishes its keys as a
//! set that changes from time to time. The host performs each `KeyFetch`, and returns exactly one
//! `FetchedKeys` for it. A fetched set replaces the last one. After a failure the last one stays,
//! also over a restart, until it is `TRUSTED_FOR` old.
//!
//! Source: docs/design/login.md#issuers.
//!
//! # Invariants
//!
//! - A token with an unknown key is `unauthenticated` only if the set is newer than the token.
//!   Otherwise it gets `not_serving`, because the key may be new, and a web page takes
//!   `unauthenticated` as the end of the login.
//! - An issuer has at most one fetch in flight, and `FETCH_GAP` between two, so forged tokens
//!   cannot flood the provider.
//! - Nothing is kept of a token, so invented key ids take no memory.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::CredentialId;
use shoal_protocol::time::{CLOCK_AHEAD_MS_MAX, Instant, Now, WallTime};

/// The key sets of all issuers.
#[derive(Debug, Default)]
pub struct IssuerKeys {
    /// By the issuer's URL.
    issuers: BTreeMap<String, IssuerState>,
    /// The keys of all sets, each with the date of its set.
    dates: BTreeMap<CredentialId, WallTime>,
    fetches_count: u64,
    failures_count: u64,
}

#[derive(Debug, Default)]
struct IssuerState {
    /// The key set, if the policy contains it. The provider is not contacted then.
    pinned: Option<String>,
    set: Option<KeySet>,
    /// The number of the fetch in flight.
    in_flight: Option<u64>,
    /// When the last fetch began.
    began: Now,
    due: Instant,
    /// Why the last fetch failed.
    failure: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct KeySet {
    /// When its fetch began.
    date: WallTime,
    keys: Vec<IssuerKey>,
}

/// One entry of a JSON Web Key Set (RFC 7517).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerKey {
    /// The name by which tokens refer to the key.
    pub kid: Option<String>,
    pub key: PublicKey,
}

/// A public key. Its type decides the algorithm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublicKey {
    /// For RS256. Both numbers are big-endian, without leading zeros.
    Rsa { modulus: Bytes, exponent: Bytes },
    /// For ES256: an uncompressed point.
    P256(Bytes),
    /// For EdDSA.
    Ed25519(Bytes),
    /// A key that verifies nothing. It is kept, so that the refusal of its tokens can give the
    /// reason.
    Unusable { reason: String },
}

/// A request for the keys of one issuer.
#[derive(Debug)]
pub struct KeyFetch {
    pub number: u64,
    pub url: String,
    /// The key set as JSON, if the policy contains it. Then the provider is not contacted.
    pub pinned: Option<String>,
}

/// The outcome of the `KeyFetch` with this number.
#[derive(Debug)]
pub struct FetchedKeys {
    pub number: u64,
    pub keys: Result<Vec<IssuerKey>, String>,
}

impl PublicKey {
    /// Returns the id by which principals refer to this key of the issuer at `url`.
    #[must_use]
    pub fn id(&self, url: &str) -> CredentialId {
        let hash = blake3::hash(&codec::encode(&(url, self)));
        CredentialId(u64::from_be_bytes(
            *hash.as_bytes().first_chunk().expect("a hash has 32 bytes"),
        ))
    }
}

impl IssuerKeys {
    /// Creates the keys of one issuer, as if they were fetched at `date`. For tests/fuzz.
    #[doc(hidden)]
    pub fn fetched(url: &str, keys: Vec<IssuerKey>, date: WallTime) -> Self {
        let issuer = IssuerState { set: Some(KeySet { date, keys }), ..Default::default() };
        Self { issuers: [(url.to_owned(), issuer)].into(), ..Self::default() }
    }

    /// Reads the result of `stored`. Sets that cannot be read are fetched again.
    pub(crate) fn open(stored: &[u8]) -> Self {
        let sets: Vec<(String, Option<String>, Option<KeySet>)> = stored
            .strip_prefix(&[VERSION])
            .and_then(|bytes| codec::decode(bytes).ok())
            .unwrap_or_default();
        let issuers = sets
            .into_iter()
            .map(|(url, pinned, set)| (url, IssuerState { pinned, set, ..Default::default() }));
        Self { issuers: issuers.collect(), ..Self::default() }
    }

    pub(crate) fn stored(&self) -> Bytes {
        let sets: Vec<_> =
            self.issuers.iter().map(|(url, issuer)| (url, &issuer.pinned, &issuer.set)).collect();
        [&[VERSION][..], &codec::encode(&sets)].concat().into()
    }

    /// Takes over the issuers of a policy: the URL of each, and its pinned keys.
    pub(crate) fn follow<'a>(
        &mut self,
        issuers: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) {
        let mut before = std::mem::take(&mut self.issuers);
        for (url, pinned) in issuers {
            let kept = before.remove(url).filter(|issuer| issuer.pinned.as_deref() == pinned);
            let new = || IssuerState { pinned: pinned.map(str::to_owned), ..Default::default() };
            self.issuers.insert(url.to_owned(), kept.unwrap_or_else(new));
        }
        self.list_keys();
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.issuers
            .values()
            .filter(|issuer| issuer.in_flight.is_none())
            .map(|issuer| issuer.due)
            .min()
    }

    /// Begins the fetches that are due.
    pub(crate) fn begin_fetches(&mut self, now: Now) -> Vec<KeyFetch> {
        let mut fetches = Vec::new();
        for (url, issuer) in &mut self.issuers {
            if issuer.in_flight.is_none() && issuer.due <= now.instant {
                self.fetches_count += 1;
                issuer.in_flight = Some(self.fetches_count);
                issuer.began = now;
                issuer.due = now.instant + FETCH_EVERY;
                fetches.push(KeyFetch {
                    number: self.fetches_count,
                    url: url.clone(),
                    pinned: issuer.pinned.clone(),
                });
            }
        }
        fetches
    }

    /// Takes the outcome of a fetch. Returns whether there is a new set to store.
    pub(crate) fn take(&mut self, fetched: FetchedKeys) -> bool {
        let found =
            self.issuers.iter_mut().find(|(_, issuer)| issuer.in_flight == Some(fetched.number));
        let Some((url, issuer)) = found else { return false };
        issuer.in_flight = None;
        match fetched.keys {
            Ok(keys) => {
                if issuer.failure.take().is_some()
                    || issuer.set.as_ref().is_none_or(|set| set.keys != keys)
                {
                    tracing::info!(
                        issuer = url,
                        count = keys.len(),
                        "fetched the keys of an issuer"
                    );
                }
                issuer.set = Some(KeySet { date: issuer.began.wall, keys });
                self.list_keys();
                true
            }
            Err(reason) => {
                if issuer.failure.is_none() {
                    tracing::warn!(
                        issuer = url,
                        reason,
                        "cannot fetch the keys of an issuer; check its `url` in the policy, and the network"
                    );
                }
                issuer.due = issuer.earliest();
                issuer.failure = Some(reason);
                self.failures_count += 1;
                false
            }
        }
    }

    /// Returns whether `Input::IssuerKeyMissing` would bring the next fetch of this issuer forward.
    #[must_use]
    pub fn can_fetch_sooner(&self, url: &str) -> bool {
        self.issuers.get(url).is_some_and(|issuer| issuer.earliest() < issuer.due)
    }

    pub(crate) fn fetch_sooner(&mut self, url: &str) {
        if let Some(issuer) = self.issuers.get_mut(url) {
            issuer.due = issuer.due.min(issuer.earliest());
        }
    }

    /// Returns the trusted keys of an issuer.
    #[must_use]
    pub fn of(&self, url: &str, now: WallTime) -> &[IssuerKey] {
        self.issuers.get(url).and_then(|issuer| issuer.trusted(now)).map_or(&[], |set| &set.keys)
    }

    /// Returns the error for a token whose key is not among the trusted ones: `not_serving` if the
    /// issuer may have published the key since the last fetch, and otherwise `unauthenticated`.
    #[must_use]
    pub fn missing_key(&self, url: &str, issued_at: WallTime, now: WallTime) -> RequestError {
        // A set has every key that was in use when it was fetched. The margin allows for a provider
        // whose clock differs.
        let is_complete = |issuer: &IssuerState| {
            let published_by = issued_at.0.saturating_add(CLOCK_AHEAD_MS_MAX);
            issuer
                .trusted(now)
                .is_some_and(|set| issuer.pinned.is_some() || published_by <= set.date.0)
        };
        let issuer = self.issuers.get(url);
        if issuer.is_some_and(is_complete) {
            return RequestError::Unauthenticated {
                reason: format!("its key is not among those of {url}"),
            };
        }
        let reason = match issuer.and_then(|issuer| issuer.failure.as_ref()) {
            Some(_) => format!("this node cannot fetch the keys of {url}; `shoal status` says why"),
            None => format!("this node has not fetched the token's key from {url} yet"),
        };
        RequestError::NotServing { reason }
    }

    /// Checks that the key which has verified a token is still trusted; `None` if no issuer has
    /// that key.
    pub(crate) fn check(
        &self,
        key: CredentialId,
        now: WallTime,
    ) -> Option<Result<(), RequestError>> {
        let outdated = || RequestError::NotServing {
            reason: "this node's keys of the issuer are outdated".into(),
        };
        self.dates
            .get(&key)
            .map(|date| if is_recent(*date, now) { Ok(()) } else { Err(outdated()) })
    }

    /// Returns a warning for each issuer whose users cannot log in at this node, now or within a
    /// day.
    pub(crate) fn warnings(&self, node: &str, now: WallTime) -> Vec<String> {
        let warning = |(url, issuer): (&String, &IssuerState)| {
            let consequence = match issuer.trusted(now).filter(|set| set.is_usable()) {
                Some(set) => {
                    let left = TRUSTED_FOR.saturating_sub(age(set.date, now));
                    format!("it uses the cached keys for another {} min", left.as_secs() / 60)
                }
                None => "it refuses all users of that issuer".to_owned(),
            };
            if let Some(reason) = &issuer.failure {
                return Some(format!(
                    "{node} cannot fetch the keys of {url} ({reason}): {consequence}"
                ));
            }
            let is_useless = !issuer.set.as_ref()?.is_usable();
            is_useless.then(|| {
                format!("{node} finds no key for RS256, ES256 or EdDSA at {url}: {consequence}")
            })
        };
        self.issuers.iter().filter_map(warning).collect()
    }

    pub(crate) fn metrics(&self, now: WallTime) -> [(&'static str, u64); 4] {
        let issuers = self.issuers.values();
        let ages = issuers
            .clone()
            .filter_map(|issuer| Some(age(issuer.set.as_ref()?.date, now).as_secs()));
        let without_keys =
            issuers.filter(|issuer| !issuer.trusted(now).is_some_and(KeySet::is_usable));
        [
            ("issuer_fetches", self.fetches_count),
            ("issuer_fetch_failures", self.failures_count),
            ("issuer_keys_age_seconds", ages.max().unwrap_or(0)),
            ("issuers_without_keys", without_keys.count() as u64),
        ]
    }

    /// Rebuilds `dates` from the sets.
    fn list_keys(&mut self) {
        let sets =
            self.issuers.iter().filter_map(|(url, issuer)| Some((url, issuer.set.as_ref()?)));
        self.dates = sets
            .flat_map(|(url, set)| set.keys.iter().map(|one| (one.key.id(url), set.date)))
            .collect();
    }
}

impl IssuerState {
    fn trusted(&self, now: WallTime) -> Option<&KeySet> {
        self.set.as_ref().filter(|set| is_recent(set.date, now))
    }

    /// Returns the earliest time for another fetch.
    fn earliest(&self) -> Instant {
        self.began.instant + FETCH_GAP
    }
}

impl KeySet {
    fn is_usable(&self) -> bool {
        self.keys.iter().any(|one| !matches!(one.key, PublicKey::Unusable { .. }))
    }
}

fn is_recent(date: WallTime, now: WallTime) -> bool {
    age(date, now) < TRUSTED_FOR
}

/// A date in the future counts as old, too: otherwise a set from a time with a wrong clock could
/// stay for years.
const fn age(date: WallTime, now: WallTime) -> Duration {
    Duration::from_millis(now.0.abs_diff(date.0))
}

/// Time between two regular fetches. A key that the provider has withdrawn is accepted for up to
/// this long.
const FETCH_EVERY: Duration = Duration::from_secs(600);
/// Least time between the starts of two fetches. It bounds the load that forged tokens put on a
/// provider.
const FETCH_GAP: Duration = Duration::from_secs(10);
/// How long a set is used while fetches fail. It is as long as the longest token lasts, so that an
/// outage of the provider ends few logins early.
const TRUSTED_FOR: Duration = Duration::from_millis(WallTime::DAY_MS);
/// The first byte of the stored sets.
const VERSION: u8 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "https://id.example";

    fn at(seconds: u64) -> Now {
        Now { instant: Instant(seconds * 1_000_000), wall: WallTime((1_000_000 + seconds) * 1_000) }
    }

    fn key(byte: u8) -> IssuerKey {
        IssuerKey { kid: Some(byte.to_string()), key: PublicKey::Ed25519(vec![byte; 32].into()) }
    }

    fn started(stored: &[u8]) -> IssuerKeys {
        let mut issuers = IssuerKeys::open(stored);
        issuers.follow([(URL, None)]);
        issuers
    }

    /// Completes a fetch if one is due, and returns whether it was. `None` is a failure.
    fn fetch(issuers: &mut IssuerKeys, seconds: u64, byte: Option<u8>) -> bool {
        let keys = byte.map(|byte| vec![key(byte)]).ok_or_else(|| "down".to_owned());
        let fetch = issuers.begin_fetches(at(seconds)).pop();
        fetch.map(|fetch| issuers.take(FetchedKeys { number: fetch.number, keys })).is_some()
    }

    fn verdict(issuers: &IssuerKeys, byte: u8, now: WallTime) -> Option<&'static str> {
        issuers
            .check(key(byte).key.id(URL), now)
            .map(|checked| checked.map_or_else(|error| error.code(), |()| "ok"))
    }

    #[test]
    fn keys_are_fetched_every_10_minutes_and_for_unknown_ones_or_after_failures_every_10_seconds() {
        for (is_flooded, byte, expected) in
            [(false, Some(1), 2), (true, Some(1), 120), (false, None, 120)]
        {
            let mut issuers = started(&[]);
            for second in 0..1_200 {
                if is_flooded {
                    issuers.fetch_sooner(URL);
                    assert!(!issuers.can_fetch_sooner(URL));
                }
                let is_due = issuers.next_deadline().unwrap() <= at(second).instant;
                assert_eq!(fetch(&mut issuers, second, byte), is_due);
            }
            assert_eq!(issuers.fetches_count, expected);
        }
    }

    #[test]
    fn the_last_keys_serve_for_a_day_of_an_outage_also_after_a_restart() {
        let mut issuers = started(b"\x01damaged");
        fetch(&mut issuers, 0, Some(1));
        assert!(issuers.warnings("n1", at(0).wall).is_empty());

        let mut issuers = started(&issuers.stored());
        assert!(fetch(&mut issuers, 60, None));
        assert!(
            issuers.warnings("n1", at(60).wall)[0]
                .ends_with("(down): it uses the cached keys for another 1439 min")
        );
        assert_eq!(
            (issuers.of(URL, at(86_399).wall), verdict(&issuers, 1, at(86_399).wall)),
            (&[key(1)][..], Some("ok"))
        );
        for now in [at(86_400).wall, WallTime(0)] {
            assert_eq!(
                (issuers.of(URL, now).len(), verdict(&issuers, 1, now)),
                (0, Some("not_serving"))
            );
            assert_eq!(issuers.missing_key(URL, WallTime(0), now).code(), "not_serving");
            assert_eq!(issuers.metrics(now)[3], ("issuers_without_keys", 1));
        }
    }

    #[test]
    fn only_a_set_that_is_newer_than_a_token_refuses_its_key() {
        let mut issuers = started(&[]);
        let code = |issuers: &IssuerKeys, issued| {
            issuers.missing_key(URL, at(issued).wall, at(200).wall).code()
        };
        assert_eq!(code(&issuers, 0), "not_serving");
        fetch(&mut issuers, 100, Some(1));
        assert_eq!(
            [40, 41, 150].map(|issued| code(&issuers, issued)),
            ["unauthenticated", "not_serving", "not_serving"]
        );

        issuers.follow([(URL, Some("pinned"))]);
        fetch(&mut issuers, 100, Some(1));
        assert_eq!(code(&issuers, 150), "unauthenticated");
    }

    #[test]
    fn a_key_ends_when_its_issuer_withdraws_it_or_the_policy_replaces_it() {
        let mut issuers = started(&[]);
        fetch(&mut issuers, 0, Some(1));
        fetch(&mut issuers, 600, Some(2));
        issuers.follow([(URL, None)]);
        assert_eq!([1, 2].map(|byte| verdict(&issuers, byte, at(600).wall)), [None, Some("ok")]);

        let late = issuers.begin_fetches(at(1_200)).pop().unwrap();
        assert!(issuers.begin_fetches(at(9_000)).is_empty());
        issuers.follow([(URL, Some("pinned"))]);
        assert_eq!(issuers.begin_fetches(at(9_000)).len(), 1);
        assert!(!issuers.take(FetchedKeys { number: late.number, keys: Ok(vec![key(2)]) }));
        assert_eq!(verdict(&issuers, 2, at(9_000).wall), None);
    }
}
