//! The pages that the binary carries in itself. `make web` builds them from `web/`, and what it builds is committed, compressed as it
//! is delivered: nobody needs Node to build the server.

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use flate2::read::GzDecoder;
use std::io::Read;
use std::sync::{Arc, OnceLock};

/// Pages show what strangers wrote. So they run nothing but their own script, load nothing from elsewhere, and are in nobody's frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; base-uri 'none'; \
    form-action 'self'; frame-ancestors 'none'";

/// The [`Page`] that was built from `web/NAME`.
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
    // The path is taken from the calling file, which must lie in a folder of `src`. An absolute one would tie a build to its clone.
    ($name:literal, $path:literal, $file:literal, $media_type:literal) => {
        $crate::web::File::new(
            $path,
            concat!($media_type, "; charset=utf-8"),
            include_bytes!(concat!("../../../../web/", $name, "/dist/", $file, ".gz")),
        )
    };
}
pub use page;

/// The files of one page.
pub struct Page(pub [File; 4]);

impl Page {
    /// Serves the files to anybody. `connect_src` is what the script may connect to, in the words of a content security policy.
    pub fn router(&'static self, connect_src: &str) -> Router {
        let policy: Arc<str> = format!("{CONTENT_SECURITY_POLICY}; connect-src {connect_src}").into();
        self.0.iter().fold(Router::new(), |router, file| {
            // Weak, because it stands for both encodings.
            let (policy, etag) = (policy.clone(), format!("W/\"{:08x}\"", crc32fast::hash(file.gzip)));
            router.route(
                file.path,
                get(move |request_headers: HeaderMap| async move { file.respond(&request_headers, &policy, &etag) }),
            )
        })
    }
}

/// One file of a page.
pub struct File {
    path: &'static str,
    content_type: &'static str,
    gzip: &'static [u8],
    /// Unpacked for the first caller that takes no gzip.
    decompressed: OnceLock<Option<Vec<u8>>>,
}

impl File {
    /// What is served at `path`.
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
            // The names stay when the server is upgraded, so a browser has to ask each time.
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
