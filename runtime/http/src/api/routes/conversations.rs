//! Conversations (http-api 7).

use super::super::long;
use super::{Answer, Api, Child, Failed, Members, Named, Table, answer, ask, done, unexpected};
use axum::extract::State;
use bytes::Bytes;
use serde::Serialize;
use std::sync::Arc;
use wukong_api::api::{ApiAnswer, ApiRequest, ConversationSync, CursorMove};
use wukong_api::ids::ChannelKey;
use wukong_api::limits;
use wukong_hooks::message::Item;
use wukong_proto::Text;

/// Messages per channel of syncByChannels when the caller gives no number.
const BY_CHANNELS_DEFAULT: i64 = 15;

pub(super) fn routes(table: Table) -> Table {
    table
        .post("/conversation/sync", sync)
        .post("/conversation/syncByChannels", sync_by_channels)
        .post("/conversation/channels", channels)
        .post("/conversations/clearUnread", clear_unread)
        .post("/conversations/setUnread", set_unread)
        .post("/conversations/delete", delete)
}

async fn rows(api: &Api, request: ApiRequest) -> Answer {
    match long::ask_for_messages(api, request).await? {
        (ApiAnswer::Conversations(rows), held) => {
            Ok(long::list("[", rows.into_iter().map(|row| long::element(&Item::from(&row))), "]", held))
        }
        _ => Err(unexpected()),
    }
}

/// POST /conversation/sync
pub async fn sync(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let request = ConversationSync {
        uid: Text::from(m.needed("uid")?),
        version: m.i64("version")?,
        last_seqs: last_seqs(&m.text("last_msg_seqs")?),
        msg_count: m.i64("msg_count")?,
        only_unread: m.u8("only_unread")? == 1,
        exclude_types: m.bytes("exclude_channel_types")?,
        page: m.i64("page")?,
        page_size: m.i64("page_size")?,
    };
    rows(&api, ApiRequest::ConversationSync(request)).await
}

/// `id:type:seq` joined by `|`. The id may hold colons; what does not parse is left out.
fn last_seqs(text: &str) -> Vec<(Text, u8, u64)> {
    let entry = |part: &str| {
        let mut fields = part.rsplitn(3, ':');
        let (seq, kind, id) = (fields.next()?, fields.next()?, fields.next()?);
        Some((Text::from(id), kind.parse().ok()?, seq.parse().ok()?))
    };
    text.split('|').filter_map(entry).collect()
}

/// POST /conversation/syncByChannels
pub async fn sync_by_channels(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let uid = Text::from(m.needed("uid")?);
    let named = m.children("channels", limits::CONVERSATIONS_MAX as usize)?;
    if named.is_empty() {
        return Err(Failed::new("channels is required"));
    }
    let channel = |child: Child<'_>| Named::of(&child.members()?).map(|at| (at.id, at.kind));
    let channels = named.into_iter().map(channel).collect::<Result<_, _>>()?;
    let msg_count = match m.i64("msg_count")? {
        ..=0 => BY_CHANNELS_DEFAULT,
        count => count,
    };
    rows(&api, ApiRequest::SyncByChannels { uid, channels, msg_count }).await
}

/// Element of the answer of `/conversation/channels`.
#[derive(Serialize)]
struct Channel<'a> {
    channel_id: &'a str,
    channel_type: u8,
}

impl<'a> From<&'a ChannelKey> for Channel<'a> {
    fn from(at: &'a ChannelKey) -> Self {
        Self { channel_id: at.id.as_str(), channel_type: at.kind }
    }
}

/// POST /conversation/channels
pub async fn channels(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let uid = Text::from(Members::parse(&body)?.needed("uid")?);
    match ask(&api, ApiRequest::ConversationChannels { uid }).await? {
        ApiAnswer::Channels(list) => Ok(answer::raw(&list.iter().map(Channel::from).collect::<Vec<_>>())),
        _ => Err(unexpected()),
    }
}

async fn move_cursor(api: &Api, m: &Members<'_>, to: CursorMove) -> Answer {
    let uid = Text::from(m.needed("uid")?);
    let at = Named::of(m)?.typed()?;
    let request = ApiRequest::MoveCursor { uid, channel_id: at.id, channel_type: at.kind, to };
    done(api, request).await.map(super::ok)
}

/// POST /conversations/clearUnread
pub async fn clear_unread(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    move_cursor(&api, &Members::parse(&body)?, CursorMove::Clear).await
}

/// POST /conversations/setUnread
pub async fn set_unread(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let unread = u64::try_from(m.i64("unread")?).map_err(|_| Failed::new("unread must not be negative"))?;
    move_cursor(&api, &m, CursorMove::Unread(unread)).await
}

/// POST /conversations/delete
pub async fn delete(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    move_cursor(&api, &Members::parse(&body)?, CursorMove::Delete).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_seqs_may_hold_colons_and_nonsense() {
        let list = last_seqs("u2:1:17|a:b:2:3||x|y:1:z|g:300:1|h:2:18446744073709551615");
        let expected = [("u2", 1, 17), ("a:b", 2, 3), ("h", 2, u64::MAX)];
        assert_eq!(list, expected.map(|(id, kind, seq)| (Text::from(id), kind, seq)));
        assert_eq!(last_seqs(""), []);
    }
}
