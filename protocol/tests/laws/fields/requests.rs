//! Random requests, and their translation into operations.

use std::collections::BTreeMap;

use shoal_protocol::object::{Conflict, Element, Operation, Patch, Value};
use shoal_protocol::time::{Hlc, WallTime};
use shoal_testkit::fields::{Change, Json, Path, Request, path};

/// A request as its client has made it.
pub(super) struct Dated {
    pub(super) request: Request,
    pub(super) date: Hlc,
    pub(super) made_at: WallTime,
    pub(super) expires_at: Option<WallTime>,
}

impl Dated {
    pub(super) fn operation(&self, conflict: Conflict) -> Operation {
        let part = |change| match change {
            Change::Write(json) if conflict.is_lww() => {
                Operation::Put { value: Value::json(json.to_string()) }
            }
            Change::Write(json) => Operation::Replace { value: Value::json(json.to_string()) },
            Change::Unset => Operation::Delete,
            Change::Add(by) => Operation::CounterAdd { by },
            Change::Append(text) => Operation::SetAdd { element: Element::Text(text) },
            Change::Remove(text) => Operation::SetRemove { element: Element::Text(text) },
        };
        let parts =
            self.request.parts().into_iter().map(|(path, change)| (path, part(change))).collect();
        let patch = match self.request {
            Request::Put(_) => Patch::whole(parts),
            Request::Patch(_) => Patch::new(parts),
            Request::Delete => return Operation::Delete,
        };
        let mut operation = Operation::Patch(patch.expect("no path lies inside another"));
        operation.expire_values_by_default(self.expires_at);
        operation
    }
}

/// The choices of one step.
pub(super) struct Dice {
    state: u64,
    /// The field that most patches of this history change, so that they meet.
    busy: &'static str,
    /// A history has either lifetimes or placeholders. Whether a late addition replaces a `null`
    /// that has expired since depends on sweeps.
    pub(super) has_lifetimes: bool,
}

impl Dice {
    pub(super) fn new(step: u64, history: u64) -> Self {
        Self {
            state: step,
            busy: PATHS[history as usize % PATHS.len()],
            has_lifetimes: history % 5 < 3,
        }
    }

    pub(super) fn below(&mut self, count: usize) -> usize {
        // Knuth's generator for MMIX.
        self.state = self
            .state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.state >> 33) as usize % count
    }

    /// Returns a lifetime of a few steps, or none.
    pub(super) fn lifetime_ms(&mut self) -> Option<u64> {
        self.pick(&[None, None, Some(40), Some(125)]).filter(|_| self.has_lifetimes)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    pub(super) fn request(&mut self) -> Request {
        match self.below(100) {
            0..3 => Request::Delete,
            3..16 => Request::Put(self.object(&["n", "a", "o"])),
            _ => Request::Patch(self.parts()),
        }
    }

    fn object(&mut self, names: &[&str]) -> BTreeMap<String, Json> {
        let fields = names.iter().filter_map(|name| match self.below(4) {
            0 => None,
            1 | 2 if *name == "o" => {
                let inner = self.object(&["n", "a"]);
                (!inner.is_empty() || !self.has_lifetimes)
                    .then(|| (name.to_string(), Json::Object(inner)))
            }
            _ => Some((name.to_string(), self.value(name))),
        });
        fields.collect()
    }

    fn parts(&mut self) -> Vec<(Path, Change)> {
        let mut parts: Vec<(Path, Change)> = Vec::new();
        for _ in 0..self.pick(&[1, 1, 2, 3]) {
            let name = if self.below(3) == 0 { self.pick(&PATHS) } else { self.busy };
            let path = path(name);
            let change = self.change(name);
            let fits = |(other_path, other): &(Path, Change)| match (&change, other) {
                (Change::Append(a) | Change::Remove(a), Change::Append(b) | Change::Remove(b))
                    if path == *other_path =>
                {
                    a != b
                }
                (_, _) => !path.starts_with(other_path) && !other_path.starts_with(&path),
            };
            if parts.iter().all(fits) {
                parts.push((path, change));
            }
        }
        parts
    }

    fn change(&mut self, name: &str) -> Change {
        match self.below(16) {
            0 => Change::Unset,
            1..6 => Change::Write(self.value(name)),
            _ if self.is_number(name) => Change::Add(self.pick(&[-3, 1, 3])),
            6..12 => Change::Append(self.pick(&["a", "b", "c", "d"]).to_owned()),
            _ => Change::Remove(self.pick(&["a", "b", "c"]).to_owned()),
        }
    }

    fn value(&mut self, name: &str) -> Json {
        match self.below(12) {
            0 if !self.has_lifetimes => Json::Null,
            1 => Json::Text("x".to_owned()),
            _ if self.is_number(name) => Json::Number(self.pick(&[0, 10, 10, 50])),
            _ => {
                Json::Array(self.pick(&["", "ab", "ab", "cac"]).chars().map(String::from).collect())
            }
        }
    }

    fn is_number(&mut self, name: &str) -> bool {
        name.ends_with('n') != (self.below(10) == 0)
    }
}

/// Most often `n` is a number, and `a` an array.
const PATHS: [&str; 6] = ["n", "a", "o", "o.n", "o.a", "o.o.n"];
