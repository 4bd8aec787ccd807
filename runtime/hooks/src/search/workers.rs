//! Threads for what blocks, so that neither hooks nor the HTTP API ever wait for the index.

use super::Error;
use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;
use wukong_util::sync::lock;

type Job = Box<dyn FnOnce() + Send>;

/// The threads end behind their owner. No stop waits for them: what the index has not committed is still owed to it.
pub struct Workers(SyncSender<Job>);

impl Workers {
    pub fn start(name: &str, threads: usize, waiting_max: usize) -> io::Result<Self> {
        let (sender, jobs) = sync_channel::<Job>(waiting_max);
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..threads {
            let jobs = jobs.clone();
            let next = move || lock(&jobs).recv().ok();
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(|| std::iter::from_fn(next).for_each(|job| job()))?;
        }
        Ok(Self(sender))
    }

    /// A job for which nobody waits any more does not begin.
    pub async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let (done, result) = oneshot::channel();
        let job = move || {
            if !done.is_closed() {
                let _ = done.send(job());
            }
        };
        self.0.try_send(Box::new(job)).map_err(|_| Error::Busy)?;
        result.await.map_err(|_| Error::Closed)
    }
}
