//! Parses and validates the cluster options, such as `--peer`, `--nodes`, `--join` and `--cluster-secret`.

use crate::node::PeerOptions;
use anyhow::{Context as _, Result, bail, ensure};
use std::net::SocketAddr;
use std::time::Duration;
use wukong_api::bootstrap::BootstrapPlan;
use wukong_api::ids::NodeId;
use wukong_api::limits::BOOTSTRAP_NODES_MAX;
use wukong_api::store::limits::{ADDR_MAX, REPLICATION_FACTORS, ZONE_MAX};
use wukong_net::cluster::AddrOverrides;
use wukong_net::peers::ClusterSecrets;
use wukong_storage::ClusterId;

/// The peer port for addresses that do not specify one (webhooks-and-config 5.6).
const DEFAULT_PEER_PORT: u16 = 11_110;
/// Minimum length of the cluster secret, in bytes.
const SECRET_LEN_MIN: usize = 16;

/// One value of `--peer`: a node ID and its `host:port`.
pub type PeerArg = (NodeId, String);
/// One value of `--join`, also called a *seed*: an optional node ID and a `host:port`.
pub type SeedArg = (Option<NodeId>, String);

/// Parses `ID=HOST:PORT`, or upstream's `ID@HOST:PORT`. The port defaults to 11110.
pub fn parse_peer(text: &str) -> Result<PeerArg> {
    let (id, addr) = text.split_once(['=', '@']).context("expected ID=HOST:PORT, such as 1002=10.0.0.2:11110")?;
    let id = id.parse().ok().filter(|id| (1..=1023).contains(id)).context("the node ID must be from 1 to 1023")?;
    Ok((NodeId(id), parse_peer_addr(addr)?))
}

/// Parses one value of `--join`: a peer address, optionally prefixed with a node ID as in upstream's configuration.
pub fn parse_seed(text: &str) -> Result<SeedArg> {
    if text.contains(['=', '@']) {
        parse_peer(text).map(|(id, addr)| (Some(id), addr))
    } else {
        Ok((None, parse_peer_addr(text)?))
    }
}

/// Parses `HOST` or `HOST:PORT` and returns `HOST:PORT`. The port defaults to 11110.
pub fn parse_peer_addr(text: &str) -> Result<String> {
    let addr = text.strip_prefix("tcp://").unwrap_or(text);
    // In `[fd00::1:2]` and in `::1`, the last colon belongs to the IPv6 address, and no port follows.
    let port = addr.rsplit_once(':').filter(|(host, _)| !host.ends_with(':') && !addr.ends_with(']'));
    let port = port.map(|(_, port)| port.parse::<u16>());
    let addr = match port {
        _ if addr.is_empty() || addr.starts_with(':') => bail!("the address has no host"),
        Some(Ok(1..)) => addr.to_owned(),
        None => format!("{addr}:{DEFAULT_PEER_PORT}"),
        _ => bail!("the port of {addr} must be from 1 to 65535"),
    };
    ensure!(addr.len() <= ADDR_MAX, "the address is longer than {ADDR_MAX} bytes");
    Ok(addr)
}

/// Parses the name of a zone.
pub fn parse_zone(text: &str) -> Result<String> {
    ensure!(text.len() <= ZONE_MAX, "the name is longer than {ZONE_MAX} bytes");
    Ok(text.to_owned())
}

/// Parses a replication factor.
pub fn parse_replicas(text: &str) -> Result<u8> {
    let factor = text.parse().ok().filter(|factor: &u8| REPLICATION_FACTORS.contains(factor));
    factor.context("unsupported number of replicas")
}

/// Parses a cluster ID of 32 hexadecimal digits.
pub fn parse_cluster_id(text: &str) -> Result<ClusterId> {
    let is_hex = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    let id = if is_hex { u128::from_str_radix(text, 16).ok() } else { None };
    id.map(ClusterId).context("expected 32 hexadecimal digits; generate them with `openssl rand -hex 16`")
}

/// The options that define cluster membership.
pub struct MembershipArgs<'a> {
    /// The ID of this node.
    pub node: NodeId,
    /// The values of `--peer`. They may include this node.
    pub peers: &'a [PeerArg],
    /// The values of `--join`. They may include this node.
    pub seeds: &'a [SeedArg],
    /// The value of `--nodes`: the size of the cluster that this node bootstraps.
    pub count: Option<u8>,
    /// The value of `--auto-init`.
    pub auto_init: bool,
    /// The value of `--peer-listen`.
    pub listen: SocketAddr,
    /// The value of `--peer-addr`.
    pub addr: Option<&'a str>,
    /// The value of `--cluster-secret`, unless it is empty.
    pub secret: Option<&'a str>,
    /// The value of `--cluster-accepted-secret`, unless it is empty.
    pub accepted_secret: Option<&'a str>,
    /// The value of `--zone`. Empty if it is not set.
    pub zone: &'a str,
    /// The number of replicas of each slot in a new cluster.
    pub replication_factor: u8,
    /// The value of `--auto-replace-after`.
    pub auto_replace_after: Option<Duration>,
}

impl MembershipArgs<'_> {
    /// Returns the peer options, or `None` for a standalone node.
    ///
    /// # Errors
    /// Fails if options conflict, a node is listed twice, the cluster is too large, or the secret is missing or too
    /// short.
    pub fn options(&self) -> Result<Option<PeerOptions>> {
        for (n, (id, addr)) in self.peers.iter().enumerate() {
            if let Some((_, other)) = self.peers[..n].iter().find(|(other, _)| other == id) {
                bail!("node {id} is listed twice ({other} and {addr}). Give each --peer a unique ID.");
            }
        }
        let (mut own_entries, nodes): (Vec<_>, Vec<_>) =
            self.peers.iter().cloned().partition(|(id, _)| *id == self.node);
        let join: Vec<String> =
            self.seeds.iter().filter(|(id, _)| *id != Some(self.node)).map(|(_, addr)| addr.clone()).collect();
        let Some(plan) = self.plan(&nodes, !join.is_empty())? else { return Ok(None) };
        if let Some(size) = plan.size().filter(|size| *size > BOOTSTRAP_NODES_MAX) {
            bail!(
                "a cluster can have at most {BOOTSTRAP_NODES_MAX} nodes, but {size} are configured. Three is typical."
            );
        }
        let Some(secret) = self.secret.filter(|secret| secret.len() >= SECRET_LEN_MIN) else {
            // If `--peer` has only one entry and that entry is not this node, the operator may want a standalone node
            // and have forgotten `--node-id`.
            let hint = match &nodes[..] {
                [(id, _)] if own_entries.is_empty() => {
                    format!(" To run standalone as node {id}, set --node-id {id}.")
                }
                _ => String::new(),
            };
            bail!(
                "a cluster needs --cluster-secret with at least {SECRET_LEN_MIN} characters, the same on all nodes. \
                 Generate one with `openssl rand -hex 32`, and pass it in WK_CLUSTER_SECRET to keep it out of the \
                 process list.{hint}"
            );
        };
        if self.accepted_secret.is_some_and(|secret| secret.len() < SECRET_LEN_MIN) {
            bail!("cluster.acceptedSecret needs at least {SECRET_LEN_MIN} characters, like cluster.secret.");
        }
        Ok(Some(PeerOptions {
            listen: self.listen,
            secrets: ClusterSecrets { current: secret.to_owned(), accepted: self.accepted_secret.map(str::to_owned) },
            addr: self.addr.map(str::to_owned).or(own_entries.pop().map(|(_, addr)| addr)),
            bootstraps_without_init: plan == BootstrapPlan::Count(1) && self.auto_init,
            plan,
            nodes: AddrOverrides(nodes.into_iter().collect()),
            join,
            zone: self.zone.to_owned(),
            replication_factor: self.replication_factor,
            auto_replace_after: self.auto_replace_after,
        }))
    }

    /// Selects the bootstrap plan, or returns `None` for a standalone node. `others` is the `--peer` list without this
    /// node. `has_seeds` is `true` if `--join` names another node.
    fn plan(&self, others: &[PeerArg], has_seeds: bool) -> Result<Option<BootstrapPlan>> {
        match (others.is_empty(), self.count, has_seeds) {
            (true, None, false) => Ok(self.secret.map(|_| BootstrapPlan::Count(1))),
            (true, Some(count), false) => Ok(Some(BootstrapPlan::Count(count.into()))),
            (true, None, true) => Ok(Some(BootstrapPlan::Join)),
            (false, None, false) if others.len() == self.peers.len() => Ok(Some(BootstrapPlan::Join)),
            (false, None, false) => {
                let mut all: Vec<NodeId> = others.iter().map(|(id, _)| *id).chain([self.node]).collect();
                all.sort_unstable();
                Ok(Some(BootstrapPlan::List(all)))
            }
            _ => bail!(
                "--peer, --nodes and --join (cluster.initNodes, cluster.nodes, cluster.seed) are mutually exclusive. \
                 Either give all nodes the same --peer list, or give --nodes to one node and --join to the others."
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_accepts_native_and_upstream_syntax() {
        let parsed = |text: &str| parse_peer(text).map(|(id, addr)| format!("{id} {addr}")).map_err(|e| e.to_string());
        assert_eq!(parsed("1002=10.0.0.2:7").as_deref(), Ok("1002 10.0.0.2:7"));
        assert_eq!(parsed("2=[::1]:7").as_deref(), Ok("2 [::1]:7"));
        assert_eq!(parsed("2=[fd00::1:2]").as_deref(), Ok("2 [fd00::1:2]:11110"));
        assert_eq!(parsed("3@wk-node3").as_deref(), Ok("3 wk-node3:11110"));
        for bad in ["", "1002", "0=a:1", "1024=a:1", "x=a:1", "1=", "1=:7", "1=a:0", "1=a:70000", "1=a:b"] {
            assert!(parse_peer(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn cluster_flags_select_one_bootstrap_plan() {
        let plan_for = |peers: &str, seeds: &str, count, secret| {
            let peers: Vec<_> = peers.split_whitespace().map(|text| parse_peer(text).unwrap()).collect();
            let seeds: Vec<_> = seeds.split_whitespace().map(|text| parse_seed(text).unwrap()).collect();
            let args = MembershipArgs {
                node: NodeId(2),
                peers: &peers,
                seeds: &seeds,
                count,
                auto_init: false,
                listen: ([127, 0, 0, 1], 0).into(),
                addr: None,
                secret,
                accepted_secret: None,
                zone: "",
                replication_factor: 3,
                auto_replace_after: None,
            };
            args.options().map(|options| options.map(|o| o.plan)).map_err(|e| e.to_string())
        };
        let secret = Some("sixteen letters!");
        assert_eq!(plan_for("2@b", "2@b", None, None), Ok(None), "a list with only this node means standalone");
        let list = BootstrapPlan::List([1, 2, 3].map(NodeId).into());
        assert_eq!(plan_for("3@c 2@b 1@a", "", None, secret), Ok(Some(list)));
        assert_eq!(plan_for("3@c 1@a", "", None, secret), Ok(Some(BootstrapPlan::Join)), "node 2 is not in the list");
        for (peers, seeds, count) in [("", "", None), ("2@b", "", None), ("", "2@b", None), ("", "", Some(1))] {
            assert_eq!(plan_for(peers, seeds, count, secret), Ok(Some(BootstrapPlan::Count(1))));
        }
        assert_eq!(plan_for("", "", Some(3), secret), Ok(Some(BootstrapPlan::Count(3))));
        assert_eq!(plan_for("", "a:7", None, secret), Ok(Some(BootstrapPlan::Join)));
        for (result, expected) in [
            (plan_for("1@a", "", None, None), "--node-id 1"),
            (plan_for("", "a", None, Some("short")), "--cluster-secret with at least 16"),
            (plan_for("", "", Some(1), None), "needs --cluster-secret"),
            (plan_for("2@a 2@b", "", None, secret), "twice"),
            (plan_for("", "a", Some(3), secret), "mutually exclusive"),
            (plan_for("", "", Some(200), secret), "at most"),
        ] {
            assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{result:?}");
        }
        assert!(parse_cluster_id("xyz").is_err() && parse_cluster_id(&"+".repeat(32)).is_err());
    }
}
