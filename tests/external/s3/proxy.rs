//! Runs `packaging/nginx-bucket.conf` in front of a real store.

use super::files::{CONTENT, fetch, file_of, open, options, post, send};
use super::minio::Minio;
use crate::programs::{Daemon, addr, packaged};
use crate::proxies::start_nginx;
use serde_json::json;
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Server, TempDir};

const ORIGIN: (&str, &str) = ("origin", "https://app.test");
const UNLISTED_HEADER: (&str, &str) = ("x-amz-meta-note", "hello");

fn start_proxy(dir: &TempDir, port: &Port, store: &str) -> Daemon {
    let replacements = [
        ("listen 9000".to_owned(), format!("listen {}", addr(port))),
        ("bucket:9000".to_owned(), store.to_owned()),
        ("/chat/".to_owned(), "/bucket/".to_owned()),
    ];
    start_nginx(dir.path(), &packaged("nginx-bucket.conf", &replacements), port)
}

#[test]
#[ignore = "needs MinIO and nginx"]
fn signed_urls_work_through_the_proxy_without_unlisted_headers() {
    let (minio, dir, port) = (Minio::start(None), TempDir::new(), Port::claim());
    let _nginx = start_proxy(&dir, &port, &minio.addr());
    let bucket = format!("http://{}/bucket", addr(&port));
    let server = Server::start(options(&minio).env("WK_FILES_PUBLICBUCKET", bucket.clone()));
    // Above nginx's default limit of 1 MiB.
    let content = CONTENT.repeat(60_000);
    let mut file = file_of("ann", "image/svg+xml");
    file["size"] = json!(content.len());
    let signed = post(&server, "/file/upload", &file);
    let [url, link] = ["upload_url", "url"].map(|name| signed[name].as_str().unwrap());
    assert!(url.starts_with(&bucket), "{url}");

    let method = ("access-control-request-method", "PUT");
    let preflight = fetch("OPTIONS", url, &[ORIGIN, method, ("access-control-request-headers", "if-none-match")], "");
    assert_eq!(preflight.header("access-control-allow-origin"), Some(ORIGIN.1), "{preflight:?}");
    assert!(preflight.header("access-control-allow-headers").is_some(), "{preflight:?}");

    let headers = signed["headers"].as_object().unwrap().iter().map(|(name, v)| (name.as_str(), v.as_str().unwrap()));
    assert_eq!(fetch("PUT", url, &Vec::from_iter(headers.chain([UNLISTED_HEADER])), &content).status, 200);
    send(&server, "ann", link);
    // The store would respond with 412 if it received this header.
    let download = open(&server, link, &[ORIGIN, ("if-match", "\"other\"")]);
    assert_eq!((download.status, download.body.len()), (200, content.len()));
    assert_eq!(download.header("access-control-allow-origin"), Some(ORIGIN.1));
    assert_eq!(download.header(UNLISTED_HEADER.0), None);
    assert_eq!(open(&server, link, &[("range", "bytes=4-8")]).body, "bytes");
}

/// No store is running, so a forwarded request gets 502, and 403 can come only from the proxy.
#[test]
#[ignore = "needs nginx"]
fn proxy_rejects_unlisted_methods_paths_and_parameters() {
    let (dir, port, store) = (TempDir::new(), Port::claim(), Port::claim());
    let _nginx = start_proxy(&dir, &port, &addr(&store));
    let status = |method: &str, path: &str, query: &str| {
        fetch(method, &format!("http://{}{path}{query}", addr(&port)), &[], "").status
    };
    let (object, query) = ("/bucket/files/0a", "?X-Amz-Expires=1");
    assert_eq!(["GET", "PUT", "OPTIONS"].map(|method| status(method, object, query)), [502; 3]);
    assert_eq!(["POST", "DELETE"].map(|method| status(method, object, query)), [403; 2]);
    for path in ["/", "/bucket/", "/bucket/files/", "/bucket/notes/0a", "/other/files/0a", "/bucket/files/0a/b"] {
        assert_eq!(status("GET", path, query), 403, "{path}");
    }
    for query in ["", "?note=1", "?note=1&X-Amz-Expires=1", "?X-Amz-Expires=1&note"] {
        assert_eq!(status("GET", object, query), 403, "{query}");
    }
}
