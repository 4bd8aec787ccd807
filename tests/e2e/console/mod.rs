//! The console: access control and the routes that it reads (docs/console.md). Its pages are tested in
//! `external/browser`.

mod access;
mod routes;
