//! Replaces the cluster secret without an interruption, as described in
//! docs/runbooks/rotating-the-secret.md.

use super::program::Place;
use super::servers::Servers;

#[test]
fn the_secret_can_be_replaced_in_three_rounds_without_a_failed_write() {
    let old = "07".repeat(32);
    let new = "08".repeat(32);
    let mut servers = Servers::start_first(3);
    while servers.run(0, &["keyspace", "create", "app", "--conflict", "lww"]).code != Some(0) {}
    servers.until_all_agree();
    servers.write_down_cluster();
    let mut writes_count = 0;
    for secrets in [&[&*old, &new][..], &[&new, &old], &[&new]] {
        servers.change_secrets(secrets);
        for index in 0..3 {
            servers.stop(index);
            servers.run((index + 1) % 3, &["counter", "add", "app/c/n", "1"]).ok();
            servers.start_again(index);
            servers.until_all_agree();
            servers.run(index, &["counter", "add", "app/c/n", "1"]).ok();
            writes_count += 2;
        }
    }
    assert_eq!(
        servers.run(0, &["counter", "get", "app/c/n"]).ok().trim(),
        writes_count.to_string()
    );

    let outsider = Place::new();
    let secret = outsider.write("secret", &old);
    let outsider = outsider.with("SHOAL_SECRET_FILE", secret);
    outsider
        .run(&["--url", servers.url(0), "counter", "get", "app/c/n"])
        .fails("unauthenticated", 7);
}

#[test]
fn commands_take_the_secret_that_the_configuration_file_names() {
    let servers = Servers::start_first(3);
    servers.until_all_agree();
    let place = Place::new();
    let config = place.write("shoal.toml", &format!("secret_file = {:?}", place.path("secret")));
    let place = place.with("SHOAL_CONFIG", config);
    let list = || place.run(&["--url", servers.url(0), "token", "list"]);

    list().fails("unauthenticated", 7);
    place.write("secret", &"07".repeat(32));
    list().ok();
}
