//! Tests the console's access control and the routes that it reads (docs/operations/console.md). The console's pages
//! are tested in `external/browser`.

mod access;
mod routes;
