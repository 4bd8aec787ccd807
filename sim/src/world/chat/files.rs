//! Uploads files to the group, sends and opens their links, and sweeps them like the runtime. The rest of the workload
//! edits, recalls and deletes their messages.

use super::{ChatWorkload, GROUP, Job};
use wukong_check::rng::Rng;
use wukong_core::api::{
    ApiRequest, ApiResponse, CheckFile, CreateFile, CreatedFile, FileState, FileTimeouts, RemoveFile, ScanFiles,
    SendRequest,
};
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_proto::Text;

/// A member who may always send.
const UPLOADER: &str = "chat-c";
/// Most files are old at their first sweep, so only the search for their message protects them.
const TIMEOUTS: FileTimeouts = FileTimeouts { upload_ms: 50, unused_ms: 100 };

#[derive(Debug)]
pub struct Uploads {
    rng: Rng,
    ids: Vec<Text>,
}

impl Uploads {
    pub fn new(seed: u64) -> Self {
        Self { rng: Rng::fork(seed, "chat files", 0), ids: Vec::new() }
    }
}

impl ChatWorkload {
    /// Sometimes queues an upload, a download or a sweep.
    pub(super) fn run_file_action(&mut self) {
        let Uploads { rng, ids } = &mut self.uploads;
        let group = &self.channels[GROUP];
        let request: ApiRequest = match rng.weighted(&[12, 15, 6, 67]) {
            0 => {
                let locator = group.locator(UPLOADER);
                let random = rng.u64().into();
                let content_type = "a/b".into();
                CreateFile { random, content_type, size: 1, daily_quota: u64::MAX, ..CreateFile::new(locator) }.into()
            }
            1 if !ids.is_empty() => CheckFile { id: ids[rng.index(ids.len())].clone(), sweep: None }.into(),
            2 => ScanFiles { slot: slot_of(&group.key.id, self.slots), after: None }.into(),
            _ => return,
        };
        self.queue(GROUP, UPLOADER, request);
    }

    fn sweep_files(&mut self, ids: Vec<Text>) {
        ids.into_iter().for_each(|id| self.queue(GROUP, "", CheckFile { id, sweep: Some(TIMEOUTS) }));
    }

    pub(super) fn sweep_all_files(&mut self) {
        self.sweep_files(self.uploads.ids.clone());
    }

    pub(super) fn on_file_response(&mut self, job: &Job, response: &ApiResponse) {
        match (&job.request, response) {
            (_, ApiResponse::CreatedFile(CreatedFile(id))) => {
                self.uploads.ids.push(id.clone());
                if self.uploads.rng.chance(800) {
                    let ChannelKey { id: channel_id, kind: channel_type } = self.channels[GROUP].key.clone();
                    let (client_msg_no, payload) = self.new_content(id);
                    let from_uid = UPLOADER.into();
                    let send = SendRequest { from_uid, channel_id, channel_type, client_msg_no, ..<_>::default() };
                    self.queue(GROUP, UPLOADER, SendRequest { payload, wait: true, check: true, ..send });
                }
            }
            (ApiRequest::ScanFiles(scan), ApiResponse::FileCandidates(page)) => {
                self.sweep_files(page.ids.clone());
                if page.next.is_some() {
                    self.queue(GROUP, "", ScanFiles { slot: scan.slot, after: page.next.clone() });
                }
            }
            (ApiRequest::CheckFile(check), ApiResponse::FileState(state)) => match **state {
                FileState::Scanning => self.queued.push(job.clone()),
                FileState::Deletable { is_final: true } => self.queue(GROUP, "", RemoveFile { id: check.id.clone() }),
                _ => {}
            },
            _ => {}
        }
    }
}
