//! Derives the configuration and the random seed of each shard from the scenario.

use super::World;
use super::client::hostile;
use super::membership::peer_addr;
use super::process::{ANTI_ENTROPY_INTERVAL, CLUSTER_ID};
use crate::state_machine::SimStateMachine;
use core::time::Duration;
use wukong_check::clock::MS;
use wukong_check::scenario::Size;
use wukong_core::ShardConfig;
use wukong_core::config::{AccessRules, AddressLimits, HistoryVisibility};
use wukong_core::ids::ShardId;
use wukong_core::rng::Seed;
use wukong_proto::Text;

/// Extra space in a connection's output buffer, in bytes, for the responses to all requests that the client sends in
/// one turn.
const TURN_RESPONSE_BYTES: usize = 24 * 1024;

impl<M: SimStateMachine> World<M> {
    pub(super) fn shard_seed(&self, n: usize, shard: u8, incarnation: u64) -> Seed {
        let mut keys = wukong_check::rng::Rng::fork(
            self.scenario.seed,
            "keys",
            (n as u64) << 48 | incarnation << 8 | u64::from(shard),
        );
        let mut jitter = wukong_check::rng::Rng::fork(
            self.scenario.seed,
            "jitter",
            (n as u64) << 48 | incarnation << 8 | u64::from(shard),
        );
        Seed { keys: keys.bytes32(), jitter: jitter.bytes32() }
    }

    /// Records the shard map of the next process of node `n`.
    pub(super) fn record_shard_map(&mut self, n: usize) {
        let map = self.shard_config(n, 0).shard_map();
        if self.running_nodes().into_iter().any(|other| self.nodes[other].shard_map != map) {
            self.coverage.hit("nodes with different shard maps");
        }
        self.nodes[n].shard_map = map;
        self.history.cluster.shard_maps.push((self.now, n as u8, map));
    }

    /// Builds the configuration of one shard of node `n` from the scenario.
    pub fn shard_config(&self, n: usize, shard: u8) -> ShardConfig {
        let node = &self.scenario.node;
        let mut config = ShardConfig {
            node: self.node_replica(n).node,
            shard: ShardId(shard),
            shards: node.shards,
            slots: node.slots,
            token_auth: node.token_auth,
            read_receipts: self.scenario.requests.is_enabled(),
            directory: node.directory,
            mark_reads_per_second: self
                .scenario
                .requests
                .is_enabled()
                .then_some([0, 2, 20][self.scenario.seed as usize % 3]),
            hint_commands: self.scenario.requests.is_enabled() && self.scenario.seed % 2 == 1,
            jwt_login: node.token_auth,
            prune_delay: (self.scenario.retention.channels > 0)
                .then(|| std::time::Duration::from_nanos(self.scenario.retention.delay.0)),
            manager_token: node.manager_token.then(|| Text::from_static(wukong_check::history::MANAGER_TOKEN)),
            person_whitelist: node.person_whitelist,
            access: self.access_rules(),
            address_limits: AddressLimits::default().per_shard(node.shards),
            user_limits: node.user_limits(),
            // The simulated visitors send as fast as all other users.
            anonymous_limits: wukong_core::config::AnonymousLimits::NONE,
            output_buffer_max: node.shard_output_buffer_max(),
            page_sizes: node.page_sizes(),
            queue_divisor: node.queue_divisor as usize,
            hooks: self.hook_config(),
            levels: self.feature_levels(n),
            hash_salt: node.hash_seed,
            reserve_bytes: node.reserve,
            shard_msg_encode_every: if node.nodes == 1 { node.wire } else { 0 },
            ..ShardConfig::default()
        };
        if node.hostile {
            config.address_limits = hostile::ADDRESS_LIMITS;
            config.anonymous_limits = hostile::ANONYMOUS_LIMITS;
            config.access.content = AccessRules::new(true).content;
        }
        if node.nodes > 1 {
            self.add_cluster_config(n, &mut config);
        }
        // The scenario's `Size` settings shrink caches and limits, so that a short run reaches them. `Large` keeps the
        // default, and `Zero` selects the smallest value, which is not always 0.
        match node.overlay {
            Size::Zero => config.overlay_rows_max = 0,
            Size::Small => config.overlay_rows_max = 3,
            Size::Large => {}
        }
        // A follower may exceed the limit of its write queue by one batch.
        if node.queue_divisor > 1 {
            config.page_sizes.append_bytes = config.page_sizes.append_bytes.min(4_096);
        }
        // Simulated users have few conversations.
        if node.overlay != Size::Zero {
            config.page_sizes.cached_memberships_min = 1;
        }
        match node.dedup {
            Size::Zero => config.dedup_bytes_max = 0,
            Size::Small => config.dedup_bytes_max = 512,
            Size::Large => {}
        }
        match node.credit {
            _ if node.credits > 0 => config.shard_msg_credit = node.credits as usize,
            Size::Zero => config.shard_msg_credit = wukong_core::limits::CONNS_PER_UID,
            Size::Small => config.shard_msg_credit = 200,
            Size::Large => {}
        }
        let admission = match node.admission {
            Size::Zero => Some((1, 2, 16)),
            Size::Small => Some((4, 50, 64)),
            Size::Large => None,
        };
        if let Some((activations, wait_ms, channels)) = admission {
            config.activations_max = activations;
            config.timeouts.activation_wait = Duration::from_millis(wait_ms);
            config.channel_bytes_max = channels * wukong_core::channel::limits::CHANNEL_BASE_BYTES;
        }
        match node.conversations {
            Size::Zero => {
                config.page_sizes.rows = 2;
                config.conversations_max = 3;
            }
            Size::Small => config.page_sizes.rows = 3,
            Size::Large => {}
        }
        if let Some(lag_threshold) = node.lag_threshold() {
            // A connection is *lagging* when its output buffer exceeds `outbound_lagging`. It then misses pushed
            // messages and later reads them from the log. At `outbound_max`, the connection is closed.
            //
            // `outbound_max` leaves space for the responses to a burst of requests. A client that keeps reading must be
            // able to catch up before it reaches this limit, even if the server reads only one message at a time from
            // the log.
            config.outbound_lagging = lag_threshold;
            config.outbound_max = 8 * lag_threshold + TURN_RESPONSE_BYTES;
            // Reduce the number of messages that a lagging connection may miss, unless a single payload can exceed
            // `lag_threshold`. With such payloads, even a client that keeps reading may fall far behind.
            if self.scenario.populations.iter().all(|p| p.payload as usize <= lag_threshold) {
                config.missed_max = (lag_threshold / 64).max(256);
            }
        }
        config
    }

    /// Returns the scenario's permission rules for channels. The other rules keep their defaults.
    fn access_rules(&self) -> AccessRules {
        let node = &self.scenario.node;
        AccessRules {
            strict: node.strict,
            implicit_channel_types: AccessRules::new(node.strict).implicit_channel_types,
            history: if node.history_joined { HistoryVisibility::Joined } else { HistoryVisibility::All },
            ..AccessRules::default()
        }
    }

    /// Adds the settings of node `n` that apply only to a cluster.
    fn add_cluster_config(&self, n: usize, config: &mut ShardConfig) {
        let node = &self.scenario.node;
        config.topology = Some(self.cached_topology(n).clone());
        config.peer_addr = peer_addr(n);
        config.zone = String::from_iter(self.zone(n));
        config.cluster = CLUSTER_ID;
        config.state = self.cluster_state(self.settings_revision());
        // In half of the runs, the previous revision had a hook that the cluster has never stored.
        config.dropped_hook_revision = (self.settings_revision() > 0 && self.scenario.seed % 2 == 1).then_some(0);
        config.anti_entropy_interval = ANTI_ENTROPY_INTERVAL;
        config.trace_shard_msgs = true;
        config.drain_time = Duration::from_nanos(node.drain_time.0);
        config.store_check_wait = wukong_core::limits::STORE_CHECK_WAIT;
        if node.wire > 0 {
            config.fragment_bytes_max = 256 * node.wire as usize;
        }
        if node.overlay != Size::Large {
            config.link_pause_bytes = 200;
            config.link_ack_window = 4;
        }
        if node.log_entries > 0 {
            config.slot_log_suffix = node.log_entries;
            config.slot_log_max = 2 * node.log_entries;
            // Send snapshots in tiny chunks of three rows. Each chunk needs two syncs, which would take minutes with a
            // slow disk or with thousands of offline members.
            let has_slow_disk = self.scenario.time.sync.1 >= 50 * MS;
            let has_large_groups = self.scenario.groups.iter().any(|g| g.offline > 0);
            config.page_sizes.snapshot = if has_slow_disk || has_large_groups { 100 } else { 3 };
        }
    }
}
