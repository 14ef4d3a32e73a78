//! Serves the files of the browser client.
//!
//! Shape: the program contains a build of the client and the demo (`scripts/prebuilt-web`). The files below a
//! directory are added to those or replace them. They are read once at start, and served from memory. So no request
//! reaches the disk, or a file outside of the directory. Bounds: `FILES_COUNT_MAX` entries, `FILES_BYTES_MAX` in
//! total.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

/// Files by their path from the directory, with `/` between its parts.
pub(crate) struct Files(BTreeMap<String, File>);

struct File {
    content_type: &'static str,
    /// A hash of the bytes.
    tag: String,
    bytes: Bytes,
}

impl Files {
    /// Returns the files that are part of the program.
    pub(crate) fn built_in() -> Self {
        Self(BUILT_IN.iter().map(|&(name, bytes)| (name.to_owned(), File::new(name, bytes.into()))).collect())
    }

    /// Reads all files below a directory, in addition to the built-in ones.
    ///
    /// # Errors
    /// The directory cannot be read, or exceeds the bounds.
    pub(crate) fn read(directory: &Path) -> io::Result<Self> {
        let mut files = Self::built_in().0;
        let mut bytes_count = 0;
        let mut entries_count = 0;
        let mut directories = vec![(directory.to_owned(), String::new())];

        while let Some((directory, prefix)) = directories.pop() {
            for entry in std::fs::read_dir(directory)? {
                let path = entry?.path();
                let name = format!("{prefix}{}", path.file_name().unwrap_or_default().to_string_lossy());
                entries_count += 1;
                if path.is_dir() {
                    directories.push((path, format!("{name}/")));
                } else {
                    let file = File::new(&name, std::fs::read(path)?.into());
                    bytes_count += file.bytes.len();
                    files.insert(name, file);
                }
                if entries_count > FILES_COUNT_MAX || bytes_count > FILES_BYTES_MAX {
                    let most = format!("more than {FILES_COUNT_MAX} files or {FILES_BYTES_MAX} bytes");
                    return Err(io::Error::new(io::ErrorKind::FileTooLarge, most));
                }
            }
        }
        Ok(Self(files))
    }

    /// Returns the response to a request for `path`.
    pub(super) fn respond(&self, path: &str, request_headers: &HeaderMap) -> Response {
        let Some(file) = self.0.get(path) else {
            return (StatusCode::NOT_FOUND, format!("no file `{path}`\n")).into_response();
        };
        let headers = [
            (CONTENT_TYPE, file.content_type),
            (ETAG, &*file.tag),
            // The browser keeps the file, but asks each time whether it has changed: a new version of the node
            // has new files with the same names.
            (CACHE_CONTROL, "no-cache"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        if request_headers.get(IF_NONE_MATCH).is_some_and(|tag| tag.as_bytes() == file.tag.as_bytes()) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        (headers, file.bytes.clone()).into_response()
    }
}

impl File {
    fn new(name: &str, bytes: Bytes) -> Self {
        let tag = format!("\"{}\"", blake3::hash(&bytes).to_hex());
        Self { content_type: content_type(name), tag, bytes }
    }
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
        Some("png") => "image/png",
        Some("ts" | "txt" | "md") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

macro_rules! prebuilt {
    ($($name:literal),* $(,)?) => { &[$(($name, include_bytes!(concat!("../../web/", $name)))),*] };
}

/// The files that `scripts/prebuilt-web` writes.
const BUILT_IN: &[(&str, &[u8])] = prebuilt![
    "index.js",
    "shared.js",
    "engine_bg.wasm",
    "demo/index.html",
    "demo/style.css",
    "demo/app.js",
    "demo/nodes.js",
    "demo/worker.js",
];
/// Most entries below the directory. The client has a dozen, and an application's page some more.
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
        assert_eq!((status("index.js"), status("snippets/a.wasm")), (StatusCode::OK, StatusCode::OK));
        for path in ["", "snippets", "../secret", "/index.js", "snippets/../index.js", "index.js/"] {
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

    #[test]
    fn a_directory_with_too_much_in_it_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        for n in 0..=FILES_COUNT_MAX {
            std::fs::write(directory.path().join(n.to_string()), "").unwrap();
        }
        assert!(Files::read(directory.path()).is_err());
    }
}
