//! The checks that the web console makes before it authenticates an account: the origin of the request, and whether the
//! client is local.

use crate::auth::is_direct_loopback;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use std::net::IpAddr;
use wukong_util::access::{Host, INVALID_HEADER, Origin};

/// A header that the console's page adds to its requests. A browser lets a page of another origin add it only after a
/// CORS preflight request, which the console never grants.
const PAGE_HEADER: &str = "x-wukongim-console";

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or(INVALID_HEADER))
}

/// Returns `true` if the browser's headers show that a page other than the console made the request. Another port on
/// the same host counts as another origin.
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    // `Sec-Fetch-Site` is correct even behind a proxy that rewrites `Host`, but browsers send it only over TLS or to
    // localhost.
    if let Some(site) = header_text(headers, "sec-fetch-site") {
        return !matches!(site, "same-origin" | "none");
    }
    let Some(origin) = header_text(headers, "origin") else { return false };
    let host = header_text(headers, "host").unwrap_or_default();
    let own_origins = ["http", "https"].map(|scheme| Origin::parse(&format!("{scheme}://{host}")));
    Origin::parse(origin).is_none_or(|origin| !own_origins.contains(&Some(origin)))
}

/// Returns `true` if the request comes from the console's page, although a proxy has rewritten its `Host` header.
/// `public_origin` is the origin in `external.managerAddr`.
pub fn is_proxied_page(headers: &HeaderMap, public_origin: Option<&Origin>) -> bool {
    let origin = header_text(headers, "origin").and_then(Origin::parse);
    !headers.contains_key("sec-fetch-site")
        && origin.is_some_and(|origin| headers.contains_key(PAGE_HEADER) || Some(&origin) == public_origin)
}

/// Returns `true` if the client connects directly from this host, without a proxy.
///
/// The `Host` header must also be a loopback name or address, which protects against DNS rebinding.
pub fn is_local(peer: IpAddr, head: &Parts) -> bool {
    let host = header_text(&head.headers, "host").and_then(Host::parse_with_port);
    is_direct_loopback(peer, head) && host.is_some_and(|(host, _)| host.is_loopback())
}
