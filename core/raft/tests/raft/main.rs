//! Integration tests of Raft: single groups, transcripts (scripts with recorded output), and a comparison with the
//! `raft` crate.

mod compare;
mod group;
mod transcript;
mod transcripts;
