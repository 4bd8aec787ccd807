//! Routes for pinned messages (http-api 4.17).

use super::conversations::conversation_floor;
use super::prelude::*;
use super::reactions::explain_missing_message;
use crate::api::streaming::call_with_reservation;
use wukong_api::api::{PinMessage, PinnedMessage, ReadPins};
use wukong_types::pins::{MessagePin, PinsResponse};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Messages":
        pin_message.coded_errors(),
        read_pins.coded_errors(),
    }
}

async fn pin_message(api: ApiState, Call { caller, subject, body }: Call<op::PinMessage>) -> HandlerResult {
    let locator = body.channel.require_type()?.into_locator(subject.actor);
    let message_id = body.id.get_exact()?;
    let floor = conversation_floor(&api, &caller, &locator).await?;
    let request = PinMessage { locator, message_id, is_pinned: body.pinned.unwrap_or(true), floor };
    call_with_reservation(&api, request).await.map_err(|error| explain_missing_message(error, message_id))?;
    Ok(ok())
}

async fn read_pins(api: ApiState, Call { caller, subject, body }: Call<op::ReadPins>) -> HandlerResult<PinsResponse> {
    let locator = body.channel.require_type()?.into_locator(subject.actor);
    let floor = conversation_floor(&api, &caller, &locator).await?;
    let (pins, _) = call_with_reservation(&api, ReadPins { locator, floor }).await?;
    let pins = pins.into_iter().map(|PinnedMessage { message_id, seq, pinned_at_ms }| MessagePin {
        message_idstr: message_id.to_string(),
        message_seq: seq,
        pinned_at_ms,
    });
    Ok(Json::new(&PinsResponse { pins: pins.collect() }))
}
