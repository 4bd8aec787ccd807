//! Injects faults while the operator works. Each fault ends by itself.

use super::Deployment;
use super::host::Host;
use futures_util::future::join_all;
use madsim::net::NetSim;
use madsim::runtime::Handle;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use wukong_dir::dir::PLUGINS_FILE;

/// The files that a starting node writes. `IDENTITY` is written after its copy.
const WRITTEN_FILES: [&str; 6] = ["IDENTITY", "IDENTITY.copy", "IDENTITY.copy", "INCARNATION", "ADDRESS", PLUGINS_FILE];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    /// A crash as soon as the `IDENTITY` file changes, before other nodes can act on the change.
    CrashAfterWrite,
    /// A crash of a starting process just before it writes a file. A running process must retry the write.
    BlockWrite,
    Pause,
    /// The loss of all traffic from the host to one other host.
    OneWay,
    Isolate,
}

const FAULTS: [Fault; 6] =
    [Fault::Crash, Fault::CrashAfterWrite, Fault::BlockWrite, Fault::Pause, Fault::OneWay, Fault::Isolate];

impl Deployment {
    /// Runs `work` while a few faults occur. Returns when the faults have ended too.
    pub(super) async fn with_faults<T>(self: &Arc<Self>, work: impl Future<Output = T>) -> T {
        let faults = join_all((0..self.between(0, 5)).map(|_| self.inject_fault()));
        let (result, _) = tokio::join!(work, faults);
        result
    }

    async fn inject_fault(self: &Arc<Self>) {
        // Most steps of a bootstrap or a join happen within their first second.
        self.sleep_ms(1, self.pick(&[300, 1_000, 4_000])).await;
        let mut hosts = self.hosts();
        hosts.retain(|host| host.state().options.is_some());
        let starting = Vec::from_iter(hosts.iter().filter(|host| host.process().is_none()).cloned());
        if hosts.is_empty() {
            return;
        }
        let host = self.pick(if !starting.is_empty() && self.chance(500) { &starting } else { &hosts });
        let fault = self.pick(&FAULTS);
        // The long faults outlast the timeouts of links and of the bootstrap.
        let ms = if self.chance(200) { self.between(3_000, 7_000) } else { self.between(5, 1_500) };
        self.log(format_args!("{host}: fault {fault:?} for {ms} ms"));
        match fault {
            Fault::Crash => self.crash(&host, ms),
            Fault::CrashAfterWrite => self.crash_after_write(&host, ms).await,
            Fault::BlockWrite => {
                host.block_write(self.pick(&WRITTEN_FILES));
                self.sleep_ms(1_000, 3_000).await;
                self.inspect_dir(&host);
                host.unblock_writes();
            }
            Fault::Pause => {
                Handle::current().pause(host.madsim_id);
                self.sleep_ms(ms, ms).await;
                Handle::current().resume(host.madsim_id);
            }
            Fault::OneWay => {
                let to = self.pick(&hosts).madsim_id;
                NetSim::current().clog_link(host.madsim_id, to);
                self.sleep_ms(ms, ms).await;
                NetSim::current().unclog_link(host.madsim_id, to);
            }
            Fault::Isolate => host.isolate_during(self.sleep_ms(ms, ms)).await,
        }
    }

    async fn crash_after_write(self: &Arc<Self>, host: &Arc<Host>, downtime_ms: u64) {
        let deadline = Instant::now() + Duration::from_secs(1);
        let mut before = host.identity_text();
        while Instant::now() < deadline {
            self.sleep_ms(4, 4).await;
            let text = host.identity_text();
            if before.is_some() && text != before {
                self.count("crash after a write");
                return self.crash(host, downtime_ms);
            }
            before = text;
        }
    }
}

impl Host {
    /// Blocks all traffic of the host until `work` has ended.
    pub async fn isolate_during<T>(&self, work: impl Future<Output = T>) -> T {
        NetSim::current().clog_node(self.madsim_id);
        let result = work.await;
        NetSim::current().unclog_node(self.madsim_id);
        result
    }
}
