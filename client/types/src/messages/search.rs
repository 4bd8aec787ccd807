//! Message search (docs/guide/search.md).

use super::Message;
use crate::Array;
use crate::input::{List, Texts};
use crate::operation::operations;
use crate::subject::UserParam;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The HTTP route for message search. It is the same as that of upstream WuKongIM's search plugin.
pub const ROUTE: &str = "/plugins/wk.plugin.search/usersearch";
/// The number of messages per page if the request specifies no `limit`, or one that is out of range.
pub const PAGE_SIZE_DEFAULT: usize = 20;
/// The largest `limit` that a user gets.
const USER_PAGE_SIZE_MAX: u64 = 100;
/// The number of matches at which a search stops counting its `total`. If the requested page ends beyond this number,
/// counting continues up to the first match after that page.
pub const MATCH_COUNT_MAX: usize = 1_000;
/// Maximum number of payload types in a query.
pub const PAYLOAD_TYPES_MAX: usize = 64;
/// Maximum number of payload fields that a query can search or highlight.
pub const QUERY_FIELDS_MAX: usize = 8;

operations! {
    /// Searches the messages that a user can read, newest first. Requires the `search.on` setting.
    SearchMessages: Post ROUTE (SearchRequest) -> SearchResponse {
        access: BackendOnly,
        /// The uid of the user whose messages are searched.
        subject: UserParam,
        example: r#"{"uid":"bob","payload":{"content":"hello"},"limit":10,"highlights":["payload.content"]}"#,
    }

    /// Searches a user's messages. An older form of the search route that returns only the list of messages.
    SearchMessagesByKeyword: Post "/message/search" (SearchFilter) -> Array<SearchHit<'static>> {
        access: Users(Scan),
        /// The uid of the user whose messages are searched.
        subject: UserParam,
        maxima: &[("limit", USER_PAGE_SIZE_MAX)],
        example: r#"{"uid":"bob","keyword":"hello"}"#,
    }

    /// Returns the status of the search index.
    GetSearchStatus: Get "/search/status" (()) -> Status {
        access: BackendOnly,
    }

    /// Clears the search index and starts to rebuild it from the stored messages.
    RebuildSearchIndex: Post "/search/rebuild" (()) -> crate::Status {
        access: BackendOnly,
        format: NoFields,
    }
}

/// The state of the search index, as returned by `GET /search/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = SearchStatus)]
pub struct Status {
    /// Whether the index is being rebuilt. If so, searches may not find older messages yet.
    pub rebuilding: bool,
    /// The progress of a rebuild: the number of slots (hash partitions of the channels) whose messages are all indexed
    /// or queued for indexing. Equals `slots` if no rebuild is running.
    pub slots_done: u16,
    /// The total number of slots.
    pub slots: u16,
    /// The number of messages in the index.
    pub messages: u64,
    /// The total size of the index files in bytes.
    pub bytes: u64,
    /// The number of messages that wait to be indexed. This counts only the part of the backlog that the server holds
    /// in memory.
    pub waiting: u64,
    /// Whether the backlog on disk may contain more messages than `waiting` counts.
    pub more_waiting: bool,
    /// The error that blocks indexing. Empty if there is none.
    pub error: String,
}

pub type PayloadTypes = List<i64, PAYLOAD_TYPES_MAX>;

pub type Highlights = Texts<QUERY_FIELDS_MAX>;

/// The conditions and the page of a search.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SearchFilter {
    /// Maps payload field names to search texts. A field matches if it contains every space-separated part of its text,
    /// ignoring case and accents. At least one field must match.
    pub payload: BTreeMap<String, String>,
    /// Shorthand for the `content` field of `payload`.
    #[schema(max_length = 128)]
    pub keyword: String,
    /// Match only messages whose payload type is in this list.
    pub payload_types: PayloadTypes,
    /// Shorthand for `payload_types` with a single type. 0 matches any type.
    pub content_type: i64,
    /// Match only messages from this sender.
    pub from_uid: String,
    /// Match only messages in this channel. For a person channel, the other user's uid.
    pub channel_id: String,
    /// The channel type. Needed with `channel_id`.
    pub channel_type: u8,
    /// Match only messages with this topic.
    pub topic: String,
    /// The start of the time range, in Unix seconds (inclusive).
    pub start_time: i64,
    /// The end of the time range, in Unix seconds (inclusive).
    pub end_time: i64,
    /// The page size, from 1 to 1000. If it is missing or out of range, 20 is used.
    pub limit: i64,
    /// The page number, starting at 1.
    pub page: i64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SearchRequest {
    #[serde(rename = "..filter")]
    pub filter: SearchFilter,
    /// The payload fields to return as HTML, with the matches highlighted.
    pub highlights: Highlights,
}

/// A message that a search has found.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SearchHit<'a> {
    #[serde(flatten)]
    pub message: Message<'a>,
    /// The original payload, without highlighting. Absent if the payload is not JSON.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub payload_json: Cow<'a, str>,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SearchResponse {
    /// The number of matches. Counting stops at 1000, or at the first match after this page.
    pub total: usize,
    pub limit: usize,
    pub page: usize,
    /// True while the index is being rebuilt. Older messages may be missing from the results.
    pub rebuilding: bool,
    /// True if a limit has excluded channels, messages of this page or streamed text. Absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    pub messages: Vec<SearchHit<'static>>,
}
