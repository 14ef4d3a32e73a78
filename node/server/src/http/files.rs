//! Serves the files of the browser client.
//!
//! Shape: the program contains the client, its npm package and the demo (`scripts/prebuilt-web`).
//! The files below a directory are added to those or replace them. They are read once at start, and
//! served from memory. So no request reaches the disk, or a file outside of the directory. Bounds:
//! `FILES_COUNT_MAX` entries, `FILES_BYTES_MAX` in total.
//! The node compresses nothing: `NAME.br` and `NAME.gz` are sent for `NAME` to the clients that
//! accept them.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flate2::bufread::GzDecoder;
use tracing::warn;

/// Files by their path from the directory, with `/` between its parts.
pub(crate) struct Files(BTreeMap<String, File>);

struct File {
    /// A hash of the bytes.
    tag: String,
    bytes: Bytes,
}

impl Files {
    /// Returns the files that are part of the program.
    pub(crate) fn built_in() -> Self {
        let mut files = BTreeMap::new();
        for &(name, bytes) in BUILT_IN {
            files.insert(name.to_owned(), File::new(bytes.into()));
            if let Some(name) = name.strip_suffix(".gz")
                && let Some(plain) = gunzip(bytes)
            {
                files.insert(name.to_owned(), File::new(plain));
            }
        }
        Self(files)
    }

    /// Whether the program contains a file with this path.
    pub(super) fn is_built_in(path: &str) -> bool {
        BUILT_IN.iter().any(|(name, _)| name.trim_end_matches(".gz") == path)
    }

    /// Reads all files below a directory, in addition to the built-in ones.
    ///
    /// # Errors
    /// The directory cannot be read, or exceeds the bounds.
    pub(crate) fn read(directory: &Path) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        let mut bytes_count = 0;
        let mut entries_count = 0;
        let mut directories = vec![(directory.to_owned(), String::new())];

        while let Some((directory, prefix)) = directories.pop() {
            for entry in std::fs::read_dir(directory)? {
                let path = entry?.path();
                let name =
                    format!("{prefix}{}", path.file_name().unwrap_or_default().to_string_lossy());
                entries_count += 1;
                if path.is_dir() {
                    directories.push((path, format!("{name}/")));
                } else {
                    let file = File::new(std::fs::read(path)?.into());
                    bytes_count += file.bytes.len();
                    files.insert(name, file);
                }
                if entries_count > FILES_COUNT_MAX || bytes_count > FILES_BYTES_MAX {
                    let most =
                        format!("more than {FILES_COUNT_MAX} files or {FILES_BYTES_MAX} bytes");
                    return Err(io::Error::new(io::ErrorKind::FileTooLarge, most));
                }
            }
        }
        Ok(Self::built_in().overlaid(files))
    }

    /// Adds files, and drops the compressed copies of other versions of them.
    fn overlaid(mut self, mut added: BTreeMap<String, File>) -> Self {
        // A name sorts before those of its copies.
        while let Some((name, file)) = added.pop_first() {
            // If a file was edited after it was compressed, its copies are not used.
            let gzip = added.get(&format!("{name}.gz"));
            let is_stale =
                gzip.is_some_and(|gzip| gunzip(&gzip.bytes).as_ref() != Some(&file.bytes));
            if is_stale {
                warn!(file = name, "web file differs from its .gz; sending it uncompressed");
            }
            for (_, ending) in ENCODINGS {
                let copy = format!("{name}{ending}");
                self.0.remove(&copy);
                if is_stale {
                    added.remove(&copy);
                }
            }
            self.0.insert(name, file);
        }
        self
    }

    /// Returns the response to a request for `path`.
    pub(super) fn respond(&self, path: &str, request_headers: &HeaderMap) -> Response {
        let Some(file) = self.0.get(path) else {
            return (StatusCode::NOT_FOUND, format!("no file `{path}`\n")).into_response();
        };
        let (encoding, file) = ENCODINGS
            .into_iter()
            .filter(|(encoding, _)| accepts(request_headers, encoding))
            .find_map(|(encoding, ending)| {
                Some((Some(encoding), self.0.get(&format!("{path}{ending}"))?))
            })
            .unwrap_or((None, file));

        let headers = [
            (CONTENT_TYPE, content_type(path)),
            (VARY, "accept-encoding"),
            (ETAG, &*file.tag),
            // The browser keeps the file, but asks each time whether it has changed: a new version
            // of the node has new files with the same names.
            (CACHE_CONTROL, "no-cache"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        // Proxies weaken tags, and caches list those of all encodings that they have.
        if list(request_headers, IF_NONE_MATCH)
            .any(|tag| tag == "*" || tag.trim_start_matches("W/") == file.tag)
        {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        (headers, encoding.map(|encoding| [(CONTENT_ENCODING, encoding)]), file.bytes.clone())
            .into_response()
    }
}

impl File {
    fn new(bytes: Bytes) -> Self {
        let tag = format!("\"{}\"", blake3::hash(&bytes).to_hex());
        Self { tag, bytes }
    }
}

/// Returns the elements of a header that is a list.
fn list(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

/// Whether a request names an encoding with a weight above zero (RFC 9110, 12.5.3).
fn accepts(headers: &HeaderMap, encoding: &str) -> bool {
    list(headers, ACCEPT_ENCODING).any(|element| {
        let (name, weight) = element.split_once(';').unwrap_or((element, "q=1"));
        name.trim_end().eq_ignore_ascii_case(encoding)
            && weight.contains(|digit| matches!(digit, '1'..='9'))
    })
}

fn gunzip(bytes: &[u8]) -> Option<Bytes> {
    let mut plain = Vec::new();
    GzDecoder::new(bytes).take(FILES_BYTES_MAX as u64).read_to_end(&mut plain).ok()?;
    Some(plain.into_boxed_slice().into())
}

/// Returns the media type for a file name. Browsers run modules and wasm only with the right one.
pub(super) fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, ending)| ending) {
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("wasm") => "application/wasm",
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("json" | "map") => "application/json",
        Some("svg") => "image/svg+xml",
        Some("tgz") => "application/gzip",
        Some("png") => "image/png",
        Some("ts" | "txt" | "md") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

/// The files that `scripts/prebuilt-web` writes. All are compressed.
const BUILT_IN: &[(&str, &[u8])] = include!("../../web/files.in");
/// Encodings with the endings of their files, the smallest first. Over plain HTTP, browsers accept
/// only gzip.
const ENCODINGS: [(&str, &str); 2] = [("br", ".br"), ("gzip", ".gz")];
/// Most entries below the directory. The client has some dozens, and an application's page some
/// more.
const FILES_COUNT_MAX: usize = 1_000;
/// Most bytes of all files together, because they stay in memory.
const FILES_BYTES_MAX: usize = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_found_by_their_path_and_nothing_else_is() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("web")).unwrap();
        std::fs::write(directory.path().join("secret"), "s").unwrap();
        std::fs::write(directory.path().join("web/index.js"), "export {}").unwrap();
        std::fs::create_dir(directory.path().join("web/snippets")).unwrap();
        std::fs::write(directory.path().join("web/snippets/a.wasm"), "\0asm").unwrap();
        let files = Files::read(&directory.path().join("web")).unwrap();
        let status = |path| files.respond(path, &HeaderMap::new()).status();
        assert_eq!(
            (status("index.js"), status("snippets/a.wasm")),
            (StatusCode::OK, StatusCode::OK)
        );
        for path in ["", "snippets", "../secret", "/index.js", "snippets/../index.js", "index.js/"]
        {
            assert_eq!(status(path), StatusCode::NOT_FOUND, "{path}");
        }
    }

    #[test]
    fn a_file_that_the_browser_has_is_not_sent_again() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("a.wasm"), "\0asm").unwrap();
        let files = Files::read(directory.path()).unwrap();
        let first = files.respond("a.wasm", &HeaderMap::new());
        assert_eq!(first.headers()[CONTENT_TYPE], "application/wasm");
        let known = HeaderMap::from_iter([(IF_NONE_MATCH, first.headers()[ETAG].clone())]);
        assert_eq!(files.respond("a.wasm", &known).status(), StatusCode::NOT_MODIFIED);
    }

    fn ask(files: &Files, path: &str, accepted: &str, known: &str) -> Response {
        let headers = [(ACCEPT_ENCODING, accepted), (IF_NONE_MATCH, known)];
        files.respond(
            path,
            &headers.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect(),
        )
    }

    fn encoding(response: &Response) -> Option<&str> {
        response.headers().get(CONTENT_ENCODING).map(|encoding| encoding.to_str().unwrap())
    }

    #[test]
    fn the_smallest_accepted_encoding_is_sent_with_a_tag_of_its_own() {
        let files = Files::built_in();
        let known = format!("\"other\", W/{}", files.0["engine_bg.wasm.gz"].tag);
        for (accepted, sent) in [
            ("gzip, deflate, br, zstd", Some("br")),
            ("gzip, deflate", Some("gzip")),
            ("br;q=0.0, GZIP ; q=0.5", Some("gzip")),
            ("identity, brotli", None),
            ("", None),
        ] {
            let response = ask(&files, "engine_bg.wasm", accepted, "");
            assert_eq!(encoding(&response), sent, "{accepted}");
            assert_eq!(response.headers()[CONTENT_TYPE], "application/wasm");

            let again = ask(&files, "engine_bg.wasm", accepted, &known);
            assert_eq!(
                again.status() == StatusCode::NOT_MODIFIED,
                sent == Some("gzip"),
                "{accepted}"
            );
            assert_eq!(again.headers()[VARY], "accept-encoding");
        }
        assert!(files.0["engine_bg.wasm"].bytes.starts_with(b"\0asm"));
        assert_eq!(ask(&files, "shoal-client.tgz", "", "").status(), StatusCode::OK);
    }

    #[test]
    fn a_compressed_copy_of_another_version_is_not_sent() {
        let directory = tempfile::tempdir().unwrap();
        let built_in = Files::built_in();
        for name in ["index.js.gz", "index.js.br", "react.js", "react.js.gz", "react.js.br"] {
            std::fs::write(directory.path().join(name), &built_in.0[name].bytes).unwrap();
        }
        for name in ["index.js", "shared.js"] {
            std::fs::write(directory.path().join(name), "export {}").unwrap();
        }
        let files = Files::read(directory.path()).unwrap();
        for (name, sent) in [("index.js", None), ("shared.js", None), ("react.js", Some("br"))] {
            assert_eq!(encoding(&ask(&files, name, "gzip, br", "")), sent, "{name}");
        }
    }

    #[test]
    fn a_directory_with_too_much_in_it_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        for n in 0..=FILES_COUNT_MAX {
            std::fs::write(directory.path().join(n.to_string()), "").unwrap();
        }
        assert!(Files::read(directory.path()).is_err());
    }
}
