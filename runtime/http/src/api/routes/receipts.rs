//! Routes that mark messages as read, and that list the readers of a message (http-api 7.8, 7.9).

use super::conversations::list::{decode_cursor, encode_cursor};
use super::conversations::{conversation_floor, upsert};
use super::prelude::*;
use crate::api::client::check_channel;
use crate::api::streaming;
use wukong_api::api::{MarkRead, MarkReadAsUser, ReadReceipts, UserReceipt};
use wukong_api::error::Refusal;
use wukong_api::ids::ChannelKey;
use wukong_types::receipts::{MessageReader, ReceiptsResponse};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Conversations":
        mark_read.checking_channel().coded_errors(),
        list_receipts.coded_errors(),
    }
}

async fn mark_read(api: ApiState, Call { caller, subject, body }: Call<op::MarkRead>) -> HandlerResult {
    let build = |uid, channel_id, channel_type| MarkRead { uid, channel_id, channel_type, seq: body.message_seq };
    if let Actor::User(uid) = &caller {
        let ChannelKey { id, kind } = body.channel.clone().require_type()?.into_key();
        // The client API has counted the request.
        let request =
            MarkReadAsUser { read: build(uid.clone().into(), id.clone(), kind), requests_per_second: 0, conn: None };
        match call_shard(&api, request).await {
            Err(Refusal::FeatureLevelTooLow { .. }) => check_channel(&api, uid, &id, kind).await?,
            result => return Ok(result.map(|()| ok())?),
        }
    }
    upsert(&api, &caller, subject, body.channel, build).await
}

/// The content of a cursor. It carries the count, so that later pages need not scan all receipts again.
#[derive(Serialize, Deserialize)]
struct ReceiptsCursor {
    after: String,
    count: u32,
    count_is_partial: bool,
}

async fn list_receipts(
    api: ApiState,
    Call { caller, subject, body }: Call<op::ListReceipts>,
) -> HandlerResult<ReceiptsResponse> {
    let cursor: Option<ReceiptsCursor> = decode_cursor(&body.cursor)?;
    let locator = body.channel.require_type()?.into_locator(subject.actor);
    let request = ReadReceipts {
        floor: conversation_floor(&api, &caller, &locator).await?,
        locator,
        seq: body.message_seq,
        after: cursor.as_ref().map_or(Text::EMPTY, |cursor| cursor.after.as_str().into()),
        limit: body.limit,
    };
    let (page, reservation) = streaming::call_with_reservation(&api, request).await?;
    let (count, count_is_partial) =
        cursor.map_or((page.count as u32, page.is_count_partial), |cursor| (cursor.count, cursor.count_is_partial));
    let next = page.next.map(|after| ReceiptsCursor { after: after.to_string(), count, count_is_partial });
    let empty = ReceiptsResponse { count, count_is_partial, next_cursor: encode_cursor(next)?, readers: Vec::new() };
    let readers = page.readers.into_iter().map(|UserReceipt { uid, read_seq, read_at_ms }| {
        streaming::encode(&MessageReader { uid: uid.to_string(), read_seq, read_at_ms })
    });
    Ok(streaming::json_list(&empty, readers, reservation))
}
