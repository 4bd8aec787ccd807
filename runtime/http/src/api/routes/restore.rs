//! Reports the *restore epoch*, a number that increases each time the data is restored from a backup (http-api 21.7).

use super::prelude::*;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use wukong_types::restore::RestoreEpoch;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Backup": get_restore_epoch }
}

async fn get_restore_epoch(api: ApiState, _: Call<op::GetRestoreEpoch>) -> Json<RestoreEpoch> {
    let history = api.settings.restore_history;
    Json::new(&RestoreEpoch { restore_epoch: history.epoch, skipped_seqs: history.skipped_seqs })
}

/// Adds the restore epoch to `response`: always as `X-WK-Content-Epoch`, which SDKs need to compare message versions,
/// and as `X-Restore-Epoch` unless the data was never restored.
pub fn add_restore_epoch(api: &Api, response: &mut Response) {
    let mut value = HeaderValue::from_static("0");
    if let epoch @ 1.. = api.settings.restore_history.epoch {
        value = HeaderValue::from(epoch);
        response.headers_mut().insert("x-restore-epoch", value.clone());
    }
    response.headers_mut().insert(const { HeaderName::from_static("x-wk-content-epoch") }, value);
}
