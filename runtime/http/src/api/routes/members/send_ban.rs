//! Routes that read and change the send ban of a user or a channel (http-api 6.11).

use crate::api::routes::UserParam;
use crate::api::routes::messages::updates::parse_decimal;
use crate::api::routes::prelude::*;
use wukong_api::api::{ReadChannel, SetSendBan};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::{ChannelKey, channel, channel_type};
use wukong_types::ChannelRef;
use wukong_types::members::send_ban::{SendBan, SendBanChange, SendBanResponse};

pub fn routes() -> Vec<Route> {
    routes! { "Channels":
        get_user_send_ban.coded_errors(),
        set_user_send_ban.coded_errors().console(&[Write(Users)]),
        get_channel_send_ban.coded_errors(),
        set_channel_send_ban.audit(Audit::Always).coded_errors(),
    }
}

type SendBanResult = HandlerResult<SendBanResponse>;

fn to_response(key: &ChannelKey, send_ban: bool, version: u64) -> Json<SendBanResponse> {
    let (uid, channel) = match key.kind {
        channel_type::PERSON => (Some(key.id.to_string()), None),
        channel_type => (None, Some(ChannelRef { channel_id: key.id.to_string(), channel_type })),
    };
    let data = SendBan { uid, channel, send_ban: send_ban.into(), send_ban_version: version.to_string() };
    Json::new(&SendBanResponse { status: 200, data })
}

fn user_key(user: &UserParam) -> Result<ChannelKey, Refusal> {
    channel::check_uid(&user.uid.0)?;
    Ok(channel::person_key(&user.uid.0))
}

fn channel_key(channel: ChannelParam) -> Result<ChannelKey, HttpError> {
    if channel.channel_type == channel_type::PERSON {
        return Err(HttpError::new("channel_type 1 has no send ban; use /user/send_ban, or ban in /channel/info"));
    }
    Ok(channel.require_type()?.into_key())
}

async fn read_send_ban(api: &Api, channel: ChannelKey) -> SendBanResult {
    let record = call_shard(api, ReadChannel { channel: channel.clone() }).await?;
    if record.is_none() && channel.kind != channel_type::PERSON {
        return Err(Refusal::from(ErrorCode::ChannelNotFound).into());
    }
    let record = record.unwrap_or_default();
    Ok(to_response(&channel, record.flags.send_ban, record.send_ban_version))
}

async fn change_send_ban(api: &Api, change: SendBanChange, channel: ChannelKey) -> SendBanResult {
    let send_ban = match change.send_ban {
        Some(value @ 0..=1) => value == 1,
        Some(value) => return Err(HttpError::new(format!("send_ban must be 0 or 1, not {value}"))),
        None => return Err(HttpError::new("send_ban is required and must be 0 or 1")),
    };
    let expected_version = change.expected_version.map(|text| parse_decimal("expected_version", &text)).transpose()?;
    let version = call_shard(api, SetSendBan { channel: channel.clone(), send_ban, expected_version }).await?;
    Ok(to_response(&channel, send_ban, version.0))
}

async fn get_user_send_ban(api: ApiState, Call { body: query, .. }: Call<op::GetUserSendBan>) -> SendBanResult {
    read_send_ban(&api, user_key(&query)?).await
}

async fn set_user_send_ban(api: ApiState, Call { body, .. }: Call<op::SetUserSendBan>) -> SendBanResult {
    change_send_ban(&api, body.change, user_key(&body.user)?).await
}

async fn get_channel_send_ban(api: ApiState, Call { body: query, .. }: Call<op::GetChannelSendBan>) -> SendBanResult {
    read_send_ban(&api, channel_key(query)?).await
}

async fn set_channel_send_ban(api: ApiState, Call { body, .. }: Call<op::SetChannelSendBan>) -> SendBanResult {
    change_send_ban(&api, body.change, channel_key(body.channel)?).await
}
