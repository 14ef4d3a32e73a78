//! Tells the reader of `cargo test` what that command leaves out. This program contains no test.

fn main() {
    // Test runners expect only the names of tests in response to `--list`.
    if !std::env::args().any(|argument| argument == "--list") {
        println!("{NOTE}");
    }
}

const NOTE: &str = "
`cargo test` has left out the cases that are marked `left out` above, and these parts:
  scripts/test            lints, mutants, end-to-end and chaos tests, the browser and Python clients, compose
  scripts/test release    dependencies, workflows, packing, deploy, systemd, OpenAPI, Firefox, S3, upgrade, CPU ratios
  scripts/search          histories with random seeds
  scripts/fuzz            new inputs for the decoders
";
