//! Runs the bootstrap of a cluster node, together with the parts of the server that report its progress.

use super::{NodeConfig, PeerOptions};
use serde_json::Value;
use std::fmt::Display;
use std::net::TcpListener;
use std::path::Path;
use tokio::sync::watch;
use wukong_backup::RestoreInfo;
use wukong_hooks::plugins::PluginRecords;
use wukong_http::api as http;
use wukong_member::bootstrap::{self, BootstrapResult, PeerPort};
use wukong_member::{ClusterFiles, MemberConfig, MemberError, RestoreSummary};
use wukong_net::tls::{HttpPort, Tls};
use wukong_storage::DataDir;
use wukong_util::limits::SLOTS;

/// Maximum number of HTTP API connections during bootstrap.
const API_CONNECTIONS_MAX: usize = 32;

/// Runs [`bootstrap::run`] on `peer_port`. Meanwhile, serves health probes on `api_port`. The future is safe to cancel
/// at any time.
pub(super) async fn become_member(
    config: &NodeConfig,
    peers: &PeerOptions,
    dir: &mut DataDir,
    [peer_port, api_port]: [&TcpListener; 2],
    tls: &Tls,
    unauthenticated_max: usize,
    seed: [u8; 32],
) -> Result<BootstrapResult, MemberError> {
    let config = MemberConfig {
        node_id: config.node_id,
        peers,
        cluster: config.cluster,
        slots: SLOTS,
        shared_settings: &config.shared_settings,
        settings_revision: config.settings_revision,
        manager_token: config.manager_token.as_deref(),
        defaults: &config.defaults,
        supported_level: config.supported_level,
        files: &CopiedFiles,
        print_line: &crate::logging::print_line,
    };
    let listener = peer_port.try_clone().map_err(MemberError::listen)?;
    let peer_port = PeerPort { listener, tls: tls.cluster.clone(), unauthenticated_max };
    let api_port = api_port.try_clone().map_err(MemberError::listen)?;
    let (status, receiver) = watch::channel("the node is starting".to_owned());
    let probes =
        http::serve_during_startup(api_port, tls.https_credentials(HttpPort::Api), API_CONNECTIONS_MAX, receiver);
    tokio::select! {
        result = bootstrap::run(&config, dir, peer_port, &status, seed) => result,
        never = crate::systemd::notify_waiting(status.subscribe()) => match never {},
        Err(e) = probes => Err(MemberError::listen(e)),
    }
}

/// The files `RESTORE_INFO` and `PLUGINS`.
struct CopiedFiles;

impl ClusterFiles for CopiedFiles {
    fn read_restore_summary(&self, dir: &Path) -> Result<RestoreSummary, MemberError> {
        RestoreInfo::read(dir).map(summarize).map_err(file_error)
    }

    fn decode_restore_summary(&self, restore_info: &Value) -> Result<RestoreSummary, MemberError> {
        decode_restore_info(restore_info).map(summarize)
    }

    fn write(&self, dir: &Path, restore_info: &Value, plugin_records: Value) -> Result<(), MemberError> {
        let restore_info = decode_restore_info(restore_info)?;
        let plugin_records = PluginRecords::from_member(plugin_records).map_err(file_error)?;
        if restore_info != RestoreInfo::read(dir).map_err(file_error)? {
            restore_info.write(dir).map_err(file_error)?;
        }
        plugin_records.write(dir).map_err(file_error)
    }
}

fn summarize(info: RestoreInfo) -> RestoreSummary {
    RestoreSummary { skip_setting: info.skip_setting(), is_restored: info != RestoreInfo::default() }
}

fn decode_restore_info(encoded: &Value) -> Result<RestoreInfo, MemberError> {
    serde_json::from_value(encoded.clone()).map_err(|error| {
        MemberError::Cluster(format!(
            "the cluster's restore history is unreadable ({error}). Use the version of the other nodes."
        ))
    })
}

fn file_error(error: impl Display) -> MemberError {
    MemberError::Cluster(error.to_string())
}
