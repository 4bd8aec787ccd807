//! Routes that show the recent processing steps of a message or a user across all nodes
//! (docs/operations/monitoring.md).
//!
//! Each shard records these steps, such as "sent" or "pushed", in an in-memory log of limited size: its *timeline*.

use super::prelude::*;
use super::rpc::ApiRpc;
use super::stats::{monitor, query_nodes};
use wukong_api::limits::TIMELINE_TEXT_MAX;
use wukong_services::monitor::limits::{TIMELINE_STEPS_DEFAULT, TIMELINE_STEPS_MAX};
use wukong_services::monitor::{TimelineQuery, TimelineResult, combine_timelines, describe_trace};
use wukong_types::timeline::{TimelineResponse, TraceResponse};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Node":
        get_timeline.console(&[Read(Messages)]),
        export_trace,
    }
}

/// Queries the timelines of this node's shards.
pub(super) async fn find_local(api: &Api, query: TimelineQuery) -> Result<TimelineResult, HttpError> {
    monitor(api)?.query_timeline(query).await.map_err(HttpError::new)
}

/// Queries the timelines of all nodes.
async fn find_in_cluster(api: &Api, query: TimelineQuery) -> Result<TimelineResponse, HttpError> {
    if query.client_msg_no.len().max(query.uid.len()) > TIMELINE_TEXT_MAX {
        return Err(HttpError::new(format!("client_msg_no and uid must be at most {TIMELINE_TEXT_MAX} bytes")));
    }
    let limit = query.limit;
    let responses = query_nodes(api, 0, ApiRpc::Timeline(query.clone()), find_local(api, query)).await?;
    let results = responses.into_iter().map(|(node, response)| (node, response.map_err(|error| error.msg)));
    Ok(combine_timelines(results.collect(), limit))
}

async fn get_timeline(
    api: ApiState,
    Call { body: query, .. }: Call<op::GetTimeline>,
) -> HandlerResult<TimelineResponse> {
    let query = TimelineQuery {
        message_id: Some(query.id.get()?).filter(|id| *id != 0),
        client_msg_no: query.client_msg_no,
        uid: query.uid,
        limit: query.limit.0.map_or(TIMELINE_STEPS_DEFAULT, |limit| limit.min(TIMELINE_STEPS_MAX as u64) as usize),
    };
    if !query.has_message() && query.uid.is_empty() {
        return Err(HttpError::new("message_id, client_msg_no or uid is required"));
    }
    Ok(Json::new(&find_in_cluster(&api, query).await?))
}

async fn export_trace(api: ApiState, Call { body, .. }: Call<op::ExportTrace>) -> HandlerResult<TraceResponse> {
    let client_msg_no = body.client_msg_no.0.to_string();
    let query = TimelineQuery { client_msg_no: client_msg_no.clone(), limit: TIMELINE_STEPS_MAX, ..Default::default() };
    let timeline = find_in_cluster(&api, query).await?;
    let trace = describe_trace(&client_msg_no, &timeline);
    monitor(&api)?.tracer.emit(timeline.steps).await.map_err(HttpError::new)?;
    Ok(Json::new(&trace))
}
