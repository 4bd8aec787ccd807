//! What all nodes lately did with a message or for a person (docs/monitoring.md).

use super::figures::{monitor, of_nodes, positive};
use super::rpc::ApiRpc;
use super::{Answer, Api, Failed, Members, Params, Table, answer};
use crate::monitor::limits::{STEPS, STEPS_MAX};
use crate::monitor::{Found, Wanted, trace_id};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use wukong_api::limits::TRAIL_TEXT_MAX;

pub(super) fn routes(table: Table) -> Table {
    table.get("/trail", trail).post("/trace", trace)
}

/// This node's part.
pub(super) async fn find_here(api: &Api, wanted: Wanted) -> Result<Found, Failed> {
    monitor(api)?.find(wanted).await.map_err(Failed::new)
}

/// The steps of all nodes, and the members of an answer that say what it may lack.
async fn find(api: &Api, wanted: Wanted) -> Result<(Found, Value), Failed> {
    if wanted.client_msg_no.len().max(wanted.uid.len()) > TRAIL_TEXT_MAX {
        return Err(Failed::new(format!("no client_msg_no or uid has more than {TRAIL_TEXT_MAX} bytes")));
    }
    let limit = wanted.limit;
    let answers = of_nodes(api, 0, ApiRpc::Trail(wanted.clone()), find_here(api, wanted)).await?;
    let node = |(id, answer): (&u64, &Result<Found, Failed>)| match answer {
        Ok(found) => json!({"node_id": id, "since_ms": found.since_ms, "error": ""}),
        Err(failed) => json!({"node_id": id, "since_ms": null, "error": failed.msg}),
    };
    let (nodes, whole) = (answers.iter().map(node).collect::<Value>(), answers.values().all(Result::is_ok));
    let mut all = Found::default();
    answers.into_values().flatten().for_each(|found| all.merge(found, limit));
    let said = json!({"more": all.left_out > 0, "complete_since_ms": whole.then_some(all.since_ms), "nodes": nodes});
    Ok((all, said))
}

/// GET /trail
async fn trail(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    let wanted = Wanted {
        message_id: positive(&p, "message_id")?.map(u64::cast_signed),
        client_msg_no: p.text("client_msg_no").to_owned(),
        uid: p.text("uid").to_owned(),
        limit: positive(&p, "limit")?.map_or(STEPS, |limit| limit.min(STEPS_MAX as u64) as usize),
    };
    if !wanted.has_message() && wanted.uid.is_empty() {
        return Err(Failed::new("give a message_id, a client_msg_no or a uid"));
    }
    let (found, mut said) = find(&api, wanted).await?;
    said["steps"] = json!(found.rows);
    Ok(answer::raw(&said))
}

/// POST /trace
async fn trace(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let client_msg_no = Members::parse(&body)?.needed("client_msg_no")?;
    let id = trace_id(&client_msg_no);
    let (found, mut said) = find(&api, Wanted { client_msg_no, limit: STEPS_MAX, ..Wanted::default() }).await?;
    (said["trace_id"], said["spans"]) = (id.to_string().into(), found.rows.len().into());
    monitor(&api)?.tracer.emit(found.rows).await.map_err(Failed::new)?;
    Ok(answer::raw(&said))
}
