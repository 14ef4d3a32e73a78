//! Checks of the model itself: against docs/design/fields.md#the-table, and against plain JSON.

use super::*;

#[test]
fn numbers_show_what_the_table_says() {
    check("put 10, add -3, racing add -1", ["6"; 3]);
    check("put 10, write 20, racing write 50", ["50", "50", "50 20"]);
    check("put 10, write 20, racing write 50, add 1", ["51", "51", "51 21"]);
    check("put 10, add -3, racing write 50", ["47"; 3]);
    check("put 10, write 50, racing add -3", ["47"; 3]);
    check("put 10, add -3, offline write 50", ["50", "50", "47"]);
    check("put 10, offline write 50, add -3", ["47"; 3]);
    check("put 10, offline add -3, write 50", ["47"; 3]);
    check("put 10, add -3, offline write 50, add -1", ["46"; 3]);
    check("put 10, add -3, offline put 10", ["7"; 3]);
    check("put 10, offline add -3, put 10", ["7"; 3]);
    check("put 10, add -3, put 7, offline put 10", ["7"; 3]);
    check("put 10, add -3, put 7, racing put 10", ["7"; 3]);
    check("put 10, add -3, write 50, racing write 20", ["17", "17", "17 50"]);
    check("put 10, offline write x, write y", ["y", "y", "y x"]);
    check("put, add 1, racing write 10", ["11"; 3]);
    check("put, write 0, add 1, offline write 0, offline add 2", ["3"; 3]);
    check("put 10, add -3, racing write x", ["x -3"; 3]);
}

#[test]
fn arrays_show_what_the_table_says() {
    check("put [a,b], remove a, racing remove b", ["[]"; 3]);
    check("put [a,b], append z, racing append y", ["[a,b,z,y]"; 3]);
    check("put [a,b], append z, racing append z", ["[a,b,z]"; 3]);
    check("put [a,b], append a, racing remove a", ["[b,a]"; 3]);
    check("put [a,b], append z, racing write [x]", ["[x,z]"; 3]);
    check("put [a,b], remove a, racing write [x,a]", ["[x]"; 3]);
    check("put [a,b], append z, put [a,b,z], racing put [a,b]", ["[a,b,z]"; 3]);
    check("put [a,b], remove a, put [b], racing put [a,b]", ["[b]"; 3]);
}

#[test]
fn removals_and_expiry_show_what_the_table_says() {
    check("delete, write 1", ["1", "absent", "1"]);
    check("put 10, add -3, racing unset", ["-3"; 3]);
    check("put 10, offline write 50, unset", ["50"; 3]);
    check("put 10, add -3, offline unset", ["", "", "-3"]);
    check("put 10, write 50, racing delete", ["50", "absent", "50"]);
    check("put 10, add -3, racing delete", ["-3", "absent", "-3"]);
    check("put 10, put 50, racing delete", ["50"; 3]);
    check("put 10, put 50, offline delete", ["absent", "absent", "50"]);
    check("put, expiring write 10, add -1", [""; 3]);
    check("put, expiring write 10, add -1, add 5", ["5"; 3]);
}

#[test]
fn a_device_without_a_copy_replaces_all_that_is_older_and_nothing_newer() {
    check("put 10, add -3, copyless put 10", ["10"; 3]);
    check("put 10, copyless write 50, add -3", ["47"; 3]);
    check("put 10, copyless write x, write y", ["y", "y", "y x"]);
}

#[test]
fn nested_fields_merge_separately_and_the_type_written_last_shows() {
    check("put, write 1 f.a, racing write 2 f.b", ["{a:1,b:2}"; 3]);
    check("put, write 1 f.a, racing write x", ["x {a:1}"; 3]);
    check("put, write x, racing write 1 f.a", ["{a:1} x"; 3]);
    check("put, write x, racing add 1 f.a", ["x {a:1}"; 3]);
    check("put, write x, offline write 1 f.a", ["{a:1}", "{a:1}", "{a:1} x"]);
    check("put, write 1 f.a, offline write x", ["x", "x", "x {a:1}"]);
}

#[test]
fn one_writer_sees_plain_json() {
    let requests = "put 10, put [b,a,b], put null, write x, write [c] f.a, write 5 f.b, unset, unset - f.a, add 2, \
        add 3 f.b, append c, append a, append a f.a, remove b, remove c, remove a f.a, add 1 g & write 7 f.a";
    let requests = Vec::from_iter(requests.split(", ").map(request));
    let length = crate::tier::count("requests in a row", [3, 3, 4]);

    for number in 0..requests.len().pow(length) {
        let sequence = Vec::from_iter(
            (0..length).map(|at| &requests[number / requests.len().pow(at) % requests.len()]),
        );
        let mut history = History::new(Mode::ALL[number % 3]);
        let mut plain = Plain::default();
        for (date, request) in (1..).zip([&request("put")].into_iter().chain(sequence.clone())) {
            let next = plain.after(request);
            assert_eq!(history.refusal(request, date).is_some(), next.is_none(), "{sequence:?}");
            let Some(next) = next else { continue };
            plain = next;
            history.merge(&writer(date, &history).bind(request, &history));
            let expected =
                Document { value: Json::Object(plain.fields.clone()), conflicts: BTreeMap::new() };
            assert_eq!(history.read(date), Some(expected), "{sequence:?}");
        }
    }
}

/// Plays `script`, and compares the values of the field `f` in each of [`Mode::ALL`].
///
/// A `racing` or `offline` writer has seen only the first step and its own. An `expiring` value
/// outlives one more step.
#[track_caller]
fn check(script: &str, expected: [&str; 3]) {
    let shown = Mode::ALL.map(|mode| {
        let mut all = History::new(mode);
        let mut copy = History::new(mode);
        let mut steps = Vec::from_iter((0..).zip(script.split(", ")));
        steps.sort_by_key(|(_, step)| step.starts_with("offline") || step.starts_with("copyless"));
        for (date, step) in steps {
            let online = writer(date, &all);
            let away = Writer { actor: 1, ..writer(date, &copy) };
            let (writer, step) = match step.split_once(' ') {
                Some(("racing", step)) => (away, step),
                Some(("offline", step)) => (Writer { found: Some(&all), ..away }, step),
                Some(("copyless", step)) => {
                    (Writer { found: Some(&all), seen: None, ..away }, step)
                }
                Some(("expiring", step)) => (Writer { expires_at: Some(date + 2), ..online }, step),
                _ => (online, step),
            };
            let delta = writer.bind(&request(step), &all);
            if date == 0 || writer.actor == 1 {
                copy.merge(&delta);
            }
            all.merge(&delta);
        }
        let values = Vec::from_iter(all.show(&path("f"), 100).iter().map(Json::to_string));
        all.read(100).map_or("absent".to_owned(), |_| values.join(" ").replace('"', ""))
    });
    assert_eq!(shown, expected, "{script}");
}

fn writer(date: u64, seen: &History) -> Writer<'_> {
    Writer { actor: 0, date, made_at: date, expires_at: None, seen: Some(seen), found: None }
}

/// Parses parts of the form `VERB [ARGUMENT [PATH]]`. The default path is `f`.
fn request(text: &str) -> Request {
    let mut parts = Vec::new();
    for part in text.split(" & ") {
        let words = Vec::from_iter(part.split(' '));
        let change = match words[0] {
            "put" => {
                return Request::Put(
                    words[1..].iter().map(|word| ("f".to_owned(), json(word))).collect(),
                );
            }
            "delete" => return Request::Delete,
            "write" => Change::Write(json(words[1])),
            "unset" => Change::Unset,
            "add" => Change::Add(words[1].parse().unwrap()),
            "append" => Change::Append(words[1].to_owned()),
            "remove" => Change::Remove(words[1].to_owned()),
            verb => panic!("unknown verb `{verb}`"),
        };
        parts.push((path(words.get(2).unwrap_or(&"f")), change));
    }
    Request::Patch(parts)
}

fn json(word: &str) -> Json {
    match word.strip_prefix('[') {
        Some(elements) => {
            Json::Array(elements.split_terminator([',', ']']).map(str::to_owned).collect())
        }
        None if word == "null" => Json::Null,
        None => word.parse().map_or(Json::Text(word.to_owned()), Json::Number),
    }
}

/// A document that is changed in place.
#[derive(Clone, Default)]
struct Plain {
    fields: BTreeMap<String, Json>,
    /// The names of the arrays that were not written, and so are sorted sets.
    sets: BTreeSet<String>,
}

impl Plain {
    /// Returns the next document, or `None` for a wrong type.
    fn after(&self, request: &Request) -> Option<Self> {
        let mut next =
            if matches!(request, Request::Patch(_)) { self.clone() } else { Self::default() };
        for (path, change) in request.parts() {
            change_in_place(&mut next.fields, &path, &change, &mut next.sets)?;
        }
        Some(next)
    }
}

fn change_in_place(
    fields: &mut BTreeMap<String, Json>,
    path: &[String],
    change: &Change,
    sets: &mut BTreeSet<String>,
) -> Option<()> {
    let name = &path[0];
    let mut value = match (fields.remove(name), change) {
        (old, Change::Remove(_)) if path.len() > 1 && !matches!(old, Some(Json::Object(_))) => old,
        (old, _) if path.len() > 1 => {
            let mut inner = match (old, change) {
                (Some(Json::Object(inner)), _) => inner,
                (None | Some(Json::Null), _) | (_, Change::Write(_) | Change::Unset) => {
                    BTreeMap::new()
                }
                (_, _) => return None,
            };
            change_in_place(&mut inner, &path[1..], change, sets)?;
            (!inner.is_empty()).then_some(Json::Object(inner))
        }
        (_, Change::Write(value)) => {
            sets.remove(name);
            Some(value.clone())
        }
        (_, Change::Unset) => None,
        (None | Some(Json::Null), Change::Add(by)) => Some(Json::Number(*by)),
        (Some(Json::Number(number)), Change::Add(by)) => Some(Json::Number(number + by)),
        (None | Some(Json::Null), Change::Append(element)) => {
            sets.insert(name.clone());
            Some(Json::Array(vec![element.clone()]))
        }
        (Some(Json::Array(mut array)), Change::Append(element)) => {
            array.extend((!array.contains(element)).then(|| element.clone()));
            Some(Json::Array(array))
        }
        (Some(Json::Array(mut array)), Change::Remove(element)) => {
            array.retain(|other| other != element);
            (!array.is_empty() || !sets.contains(name)).then_some(Json::Array(array))
        }
        (old, Change::Remove(_)) => old,
        (_, _) => return None,
    };
    if let Some(Json::Array(array)) = &mut value
        && sets.contains(name)
    {
        array.sort();
    }
    fields.extend(value.map(|value| (name.clone(), value)));
    Some(())
}
