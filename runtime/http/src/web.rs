//! Serves the web pages that are embedded in the binary.
//!
//! `make web` builds the pages from `web/`. The gzip-compressed output is committed, so building the server does not
//! require Node.js.

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use flate2::read::GzDecoder;
use std::io::Read;
use std::sync::{Arc, OnceLock};

/// The Content Security Policy of all pages. The pages display untrusted user content, so the policy allows only their
/// own scripts and resources, and forbids embedding the pages in frames.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; manifest-src 'self'; \
    base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// Embeds the files in `web/NAME/dist` and returns them as a [`Page`].
#[macro_export]
macro_rules! page {
    ($name:literal) => {
        $crate::web::Page([
            $crate::page!($name, "/", "index.html", "text/html"),
            $crate::page!($name, "/page.js", "page.js", "text/javascript"),
            $crate::page!($name, "/page.css", "page.css", "text/css"),
            $crate::page!($name, "/licenses.txt", "licenses.txt", "text/plain"),
        ])
    };
    // The path in `include_bytes!` is relative to the file that calls the macro, so that file must be in a direct
    // subdirectory of `src`. An absolute path would make the build output depend on the location of the checkout.
    ($name:literal, $path:literal, $file:literal, $media_type:literal) => {
        $crate::web::File::new(
            $path,
            concat!($media_type, "; charset=utf-8"),
            include_bytes!(concat!("../../../../web/", $name, "/dist/", $file, ".gz")),
        )
    };
}
pub use page;

/// The embedded files of one page. By default, these are its HTML, script, style sheet and license texts.
pub struct Page<const FILES: usize = 4>(pub [File; FILES]);

impl<const FILES: usize> Page<FILES> {
    /// Returns a router that serves the files without authentication. `img_src` and `connect_src` are the values of
    /// these directives of the Content Security Policy.
    pub fn router(&'static self, img_src: &str, connect_src: &str) -> Router {
        let policy: Arc<str> =
            format!("{CONTENT_SECURITY_POLICY}; img-src data: {img_src}; connect-src {connect_src}").into();
        self.0.iter().fold(Router::new(), |router, file| {
            // The ETag is weak, because the compressed and uncompressed responses share it.
            let policy = policy.clone();
            let etag = format!("W/\"{:08x}\"", crc32fast::hash(file.gzip));
            router.route(
                file.path,
                get(move |request_headers: HeaderMap| async move { file.respond(&request_headers, &policy, &etag) }),
            )
        })
    }
}

/// One embedded, gzip-compressed file of a page.
pub struct File {
    path: &'static str,
    content_type: &'static str,
    gzip: &'static [u8],
    /// The uncompressed content, for clients that do not accept gzip. It is created on first use. `None` if
    /// decompression failed.
    decompressed: OnceLock<Option<Vec<u8>>>,
}

impl File {
    /// Creates a file that is served at the URL path `path`. `gzip` is its compressed content.
    #[must_use]
    pub const fn new(path: &'static str, content_type: &'static str, gzip: &'static [u8]) -> Self {
        Self { path, content_type, gzip, decompressed: OnceLock::new() }
    }

    fn respond(&'static self, request_headers: &HeaderMap, policy: &str, etag: &str) -> Response {
        let headers = [
            (header::CONTENT_TYPE, self.content_type),
            (header::CONTENT_SECURITY_POLICY, policy),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "same-origin"),
            // File names do not change when the server is upgraded, so browsers must revalidate on every load.
            (header::CACHE_CONTROL, "no-cache"),
            (header::ETAG, etag),
            (header::VARY, "Accept-Encoding"),
        ];
        let header_values = |name| {
            request_headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().split(',').map(str::trim)
        };
        if header_values(header::IF_NONE_MATCH).any(|cached_etag| cached_etag == etag) {
            (StatusCode::NOT_MODIFIED, headers).into_response()
        } else if header_values(header::ACCEPT_ENCODING).any(|encoding| encoding == "gzip") {
            (headers, [(header::CONTENT_ENCODING, "gzip")], self.gzip).into_response()
        } else {
            self.decompressed().map(|bytes| (headers, bytes)).ok_or(StatusCode::INTERNAL_SERVER_ERROR).into_response()
        }
    }

    fn decompressed(&self) -> Option<&[u8]> {
        let decompress = || {
            let mut bytes = Vec::new();
            GzDecoder::new(self.gzip).read_to_end(&mut bytes).ok().map(|_| bytes)
        };
        self.decompressed.get_or_init(decompress).as_deref()
    }
}
