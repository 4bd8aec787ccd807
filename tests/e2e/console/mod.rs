//! Tests the console's access control and the API routes that the console calls (docs/operations/console.md). The
//! console's pages are tested in `tests/external/browser`.

mod access;
mod permissions;
mod routes;
mod sessions;
