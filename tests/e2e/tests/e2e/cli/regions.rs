//! Regions, with one node in each: levels in a split, residency, and changes of a keyspace's
//! regions.

use serde_json::{Value, json};

use super::dev::http;
use super::program::{Dev, Place, Ports};

fn start() -> Dev {
    Dev::start_with(&["--regions", "eu,us,ap", "--nodes", "3"], Place::new(), Ports::reserve())
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn a_region_that_is_cut_off_serves_local_requests_and_its_additions_count_afterwards() {
    let dev = start();
    let run = |line: &str| dev.run(&words(line));
    run("counter add app/stats/visits 1 --level each").ok();

    run("dev isolate ap").ok();
    let via_ap = format!("--via {}", dev.address(2));
    run(&format!("{via_ap} counter add app/stats/visits 10")).ok();
    run(&format!("--via {} counter add app/stats/visits 100 --level global", dev.address(0))).ok();
    assert_eq!(run(&format!("{via_ap} get app/stats/visits")).ok(), "11\n");
    let line = "GET /v1/data/app/stats/visits?level=global&timeout_ms=500";
    let (status, response) = http(dev.address(2), line, &[], "").unwrap();
    assert!(matches!(status, 503 | 504) && response.contains("shoal-region: ap"), "{response}");
    let unsynced = run(&format!("--via {} region sync --within 0.1 --timeout 3", dev.address(0)));
    unsynced.fails("incomplete", 4);
    assert!(unsynced.err.contains("a response of n3"), "{unsynced:?}");

    // Load balancers must not leave the region when it finds itself alone.
    while !run(&format!("{via_ap} status")).out.contains("reaches only 1 of 3 nodes") {}
    assert_eq!(http(dev.address(2), "GET /readyz", &[], "").unwrap().0, 200);

    run("dev heal").ok();
    run("region sync").ok();
    for region in ["eu", "us", "ap"] {
        assert_eq!(run(&format!("get app/stats/visits --via-region {region}")).ok(), "111\n");
    }
    let status: Value = serde_json::from_str(&run("region status --json").ok()).unwrap();
    assert_eq!(
        status["regions"][0],
        json!({ "name": "ap", "nodes": 1, "responded": 1, "areas": ["default"] })
    );
    let status: Value = serde_json::from_str(&run("status --via-region ap --json").ok()).unwrap();
    assert_eq!(status["name"], "n3");
    run("status --via-region mars").fails("config", 2);
}

#[test]
fn a_confined_keyspace_is_restored_as_confined_and_moves_only_on_command() {
    let dev = start();
    let run = |line: &str| dev.run(&words(line));
    let settings = r#"{"conflict":"lww","regions":["eu"],"confined":true,"level":"each"}"#;
    assert_eq!(http(dev.address(0), "PUT /v1/keyspaces/people", &[], settings).unwrap().0, 201);
    run("put people/users/ada 1").ok();
    let (status, response) =
        http(dev.address(1), "GET /v1/data/people/users/ada", &[], "").unwrap();
    assert!(status == 421 && response.contains(dev.address(0)), "{response}");

    // The shapes of queries tell the names of collections and fields.
    run("count people/users").ok();
    let top_at = |region: &str| run(&format!("top --via-region {region}")).ok();
    assert!(top_at("eu").contains("people/users") && !top_at("us").contains("people"));

    run("backup init saved").ok();
    run("backup create saved --keyspace people").ok();
    run("restore saved --keyspace people --into app --as-new").fails("config", 2);
    run("restore saved --keyspace people --into copy").ok();
    let copy: Value = serde_json::from_str(&run("keyspace show copy --json").ok()).unwrap();
    assert_eq!(
        json!([copy["regions"], copy["confined"], copy["level"]]),
        json!([["eu"], true, "each"])
    );

    run("keyspace set app --regions us").fails("usage", 2);
    run("keyspace set copy --regions us --level local").fails("usage", 2);
    run("region add mars").fails("bad_request", 2);
    run("area set default --regions eu,us").ok();
    run("region add ap --wait").ok();
    let app: Value = serde_json::from_str(&run("keyspace show app --json").ok()).unwrap();
    assert_eq!(app["regions"], json!(["eu", "us", "ap"]));
    // The consistent keyspaces have not followed. The remedy that `status` names works as it
    // stands.
    let consistent_regions = || {
        let core: Value = serde_json::from_str(&run("keyspace show core --json").ok()).unwrap();
        core["consistent_regions"].clone()
    };
    assert_eq!(consistent_regions(), json!(["eu", "us"]));
    let status = run("status");
    let said = status.out + &status.err;
    let remedy =
        said.split('`').find_map(|part| part.strip_prefix("shoal area set ")).expect(&said);
    run(&format!("area set {remedy} --wait")).ok();
    assert_eq!(consistent_regions(), json!(["eu"]));
    run("keyspace set core --regions us").fails("usage", 2);
    run("area set default --consistent-regions mars").fails("bad_request", 2);

    run("region remove eu").fails("layout_refused", 5);
    run("keyspace set copy --regions us --wait").ok();
    assert_eq!(run("get copy/users/ada --via-region us").ok(), "1\n");
}
