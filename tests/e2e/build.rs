//! Turns the Rust examples of the documentation into tests, for `tests/e2e/guides.rs`.
//!
//! Shape: the blocks of one page are the body of one function, so a later block can continue an
//! earlier one. Blocks with an attribute, such as `rust,ignore`, are left out.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

#[allow(clippy::disallowed_methods, reason = "a build script reads and writes files")]
fn main() -> io::Result<()> {
    let root = Path::new("../..");
    let mut pages = vec![root.join("README.md")];
    for folder in ["getting-started", "guides", "recipes"] {
        for entry in fs::read_dir(root.join("docs").join(folder))? {
            pages.push(entry?.path());
        }
    }
    pages.sort();

    let mut tests = String::new();
    for page in pages.iter().filter(|page| page.extension().is_some_and(|end| end == "md")) {
        println!("cargo::rerun-if-changed={}", page.display());
        let body = rust_blocks(&fs::read_to_string(page)?);
        if !body.is_empty() {
            let path = page.strip_prefix(root).unwrap_or(page).with_extension("");
            let name = path.to_string_lossy().to_lowercase().replace(['/', '-'], "_");
            let body = body.replace(r#"std::env::var("SHOAL_URL")?"#, "url");
            _ = writeln!(tests, "page!({name}, |client, url| {{\n{body}}});");
        }
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets it"));
    fs::write(out.join("guides.rs"), tests)
}

fn rust_blocks(page: &str) -> String {
    let blocks = page.split("\n```rust\n").skip(1);
    blocks.filter_map(|rest| rest.split_once("```")).map(|(block, _)| block).collect()
}
