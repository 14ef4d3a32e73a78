//! Runs the examples of the native client, as described in their first lines, with a development
//! cluster.

use super::program::{Dev, Done, beside};

/// The output of each example at its first run.
const FIRST: [(&str, &str); 7] = [
    (
        "document",
        "Some(Todo { title: \"Milk\", due: 12, done: true, votes: 1 })\nopen: Bread\nopen: Taxes\ndue soon: 2\n",
    ),
    (
        "quickstart",
        "siblings: [\"London\", \"Turin\"]\nmerged: Some(\"London, Turin\")\nvisits: 1\n",
    ),
    (
        "register",
        "profile: Some(Profile { name: \"Ada\", age: 36 })\n\
         a year later: Some(Profile { name: \"Ada\", age: 37 })\n\
         page: Some(\"<h1>hello</h1>\")\n\
         deleted: true\n",
    ),
    ("set", "apples in it: true\nbasket: {\"apples\", \"tea\"}\n"),
    ("counter", "likes: 2\n"),
    ("flag", "dark mode: true\ndark mode: false\n"),
    (
        "map",
        "fields: [\"members\", \"messages\", \"settings\", \"topic\"]\nmembers: {\"ada\"}\nmessages: 2\n",
    ),
];

fn run(dev: &Dev, example: &str, url: Option<&str>) -> Done {
    let mut command = dev.place.command_of(beside(&format!("examples/{example}")));
    command.envs(url.map(|url| ("SHOAL_URL", url))).output().unwrap().into()
}

#[test]
fn every_example_prints_the_expected_output() {
    let dev = Dev::start();
    let there = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../client-rs/examples"))
        .unwrap();
    assert_eq!(there.count(), FIRST.len(), "an example is missing in this test");
    for (example, printed) in FIRST {
        assert_eq!(run(&dev, example, Some(dev.url())).ok(), printed, "{example}");
    }
    // A second run shows that the data stays.
    assert!(run(&dev, "quickstart", Some(dev.url())).ok().ends_with("visits: 2\n"));
    assert!(run(&dev, "map", Some(dev.url())).ok().ends_with("messages: 4\n"));
    let lost = run(&dev, "counter", None);
    assert!(lost.code == Some(1) && lost.err.contains("SHOAL_URL"), "{lost:?}");
}
