//! The console: access control and the routes that it reads (docs/operations/console.md). Its pages are tested in
//! `external/browser`.

mod access;
mod routes;
