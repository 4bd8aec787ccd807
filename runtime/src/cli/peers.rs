//! The options about other nodes: `--peer`, `--nodes`, `--join`, `--cluster-id`, `--cluster-secret`.

use crate::node::PeerOptions;
use std::net::SocketAddr;
use wukong_api::bootstrap::BootstrapPlan;
use wukong_api::ids::NodeId;
use wukong_api::limits::BOOTSTRAP_NODES_MAX;
use wukong_storage::ClusterId;

/// The peers' port where an entry names none (webhooks-and-config 5.6).
const DEFAULT_PEER_PORT: u16 = 11_110;
const SECRET_LEN_MIN: usize = 16;

/// One `--peer`.
pub type PeerArg = (NodeId, String);
/// One `--join`.
pub type SeedArg = (Option<NodeId>, String);

/// `ID=HOST:PORT`, or as the reference writes it: `ID@HOST`, with `:PORT` if it is another than 11110.
pub fn parse_peer(text: &str) -> Result<PeerArg, String> {
    let (id, addr) = text.split_once(['=', '@']).ok_or("give ID=HOST:PORT, like 1002=10.0.0.2:11110")?;
    let id = id.parse().ok().filter(|id| (1..=1023).contains(id)).ok_or("a node id is a number from 1 to 1023")?;
    Ok((NodeId(id), parse_peer_addr(addr)?))
}

/// An address, with an id in front of it if it was written for the reference.
pub fn parse_seed(text: &str) -> Result<SeedArg, String> {
    if text.contains(['=', '@']) {
        parse_peer(text).map(|(id, addr)| (Some(id), addr))
    } else {
        Ok((None, parse_peer_addr(text)?))
    }
}

/// `HOST`, with `:PORT` if it is another than 11110.
pub fn parse_peer_addr(text: &str) -> Result<String, String> {
    let addr = text.strip_prefix("tcp://").unwrap_or(text);
    let port = addr.rsplit_once(':').filter(|(host, _)| !host.ends_with(':')).map(|(_, port)| port.parse::<u16>());
    match port {
        _ if addr.is_empty() || addr.starts_with(':') => Err("the address has no host".to_owned()),
        Some(Ok(1..)) => Ok(addr.to_owned()),
        None => Ok(format!("{addr}:{DEFAULT_PEER_PORT}")),
        _ => Err(format!("{addr} has no port that could be dialled")),
    }
}

pub fn parse_cluster_id(text: &str) -> Result<ClusterId, String> {
    let is_hex = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    let id = if is_hex { u128::from_str_radix(text, 16).ok() } else { None };
    id.map(ClusterId).ok_or_else(|| "give 32 hexadecimal digits; `openssl rand -hex 16` makes some".to_owned())
}

/// Who is said to belong to the cluster. This node itself may be among them.
pub struct MembershipArgs<'a> {
    pub node: NodeId,
    pub peers: &'a [PeerArg],
    /// Nodes that this one is to join.
    pub seeds: &'a [SeedArg],
    /// With how many nodes this one is to found a cluster.
    pub count: Option<u8>,
}

impl MembershipArgs<'_> {
    /// None: without other nodes there is nothing to listen for.
    ///
    /// # Errors
    /// What does not go together, or is missing, and what to do.
    pub fn options(
        &self,
        listen: SocketAddr,
        addr: Option<&String>,
        secret: Option<&str>,
    ) -> Result<Option<PeerOptions>, String> {
        for (n, (id, addr)) in self.peers.iter().enumerate() {
            if let Some((_, other)) = self.peers[..n].iter().find(|(other, _)| other == id) {
                return Err(format!("node {id} is given twice, as {other} and {addr}: give each --peer its own id."));
            }
        }
        let (mut own_entries, nodes): (Vec<_>, Vec<_>) =
            self.peers.iter().cloned().partition(|(id, _)| *id == self.node);
        let join: Vec<String> =
            self.seeds.iter().filter(|(id, _)| *id != Some(self.node)).map(|(_, addr)| addr.clone()).collect();
        let Some(plan) = self.plan(&nodes, !join.is_empty())? else { return Ok(None) };
        if let Some(size) = plan.size().filter(|size| *size > BOOTSTRAP_NODES_MAX) {
            return Err(format!(
                "a cluster has {BOOTSTRAP_NODES_MAX} nodes at most, and this one would have {size}. Three are usual."
            ));
        }
        let Some(secret) = secret.filter(|secret| secret.len() >= SECRET_LEN_MIN) else {
            let hint = match &nodes[..] {
                [(id, _)] if own_entries.is_empty() => {
                    format!(" If node {id} is this one, and is to serve alone, set --node-id {id}.")
                }
                _ => String::new(),
            };
            return Err(format!(
                "a cluster needs --cluster-secret with at least {SECRET_LEN_MIN} characters, the same for all nodes. \
                 `openssl rand -hex 32` makes one; WK_CLUSTER_SECRET keeps it out of the process list.{hint}"
            ));
        };
        let addr = addr.cloned().or(own_entries.pop().map(|(_, addr)| addr));
        Ok(Some(PeerOptions { listen, secret: secret.to_owned(), addr, plan, nodes, join }))
    }

    fn plan(&self, others: &[PeerArg], has_seeds: bool) -> Result<Option<BootstrapPlan>, String> {
        match (others.is_empty(), self.count, has_seeds) {
            (true, None | Some(1), false) => Ok(None),
            (true, Some(count), false) => Ok(Some(BootstrapPlan::Count(count.into()))),
            (true, None, true) => Ok(Some(BootstrapPlan::Join)),
            (false, None, false) => {
                let mut all: Vec<NodeId> = others.iter().map(|(id, _)| *id).chain([self.node]).collect();
                all.sort_unstable();
                Ok(Some(BootstrapPlan::List(all)))
            }
            _ => Err("--peer, --nodes and --join (cluster.initNodes, cluster.nodes, cluster.seed) exclude each other. Give all nodes the same \
                      list, or --nodes to one and --join to the others."
                .to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_accepts_native_and_upstream_syntax() {
        let parsed = |text: &str| parse_peer(text).map(|(id, addr)| format!("{id} {addr}"));
        assert_eq!(parsed("1002=10.0.0.2:7").as_deref(), Ok("1002 10.0.0.2:7"));
        assert_eq!(parsed("2=[::1]:7").as_deref(), Ok("2 [::1]:7"));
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
            let members = MembershipArgs { node: NodeId(2), peers: &peers, seeds: &seeds, count };
            members.options(([127, 0, 0, 1], 0).into(), None, secret).map(|options| options.map(|o| o.plan))
        };
        let secret = Some("sixteen letters!");
        assert_eq!(plan_for("2@b", "2@b", None, None), Ok(None), "a list with only this node is a node alone");
        assert_eq!(plan_for("3@c 1@a", "", None, secret), Ok(Some(BootstrapPlan::List([1, 2, 3].map(NodeId).into()))));
        assert_eq!(plan_for("", "", Some(3), secret), Ok(Some(BootstrapPlan::Count(3))));
        assert_eq!(plan_for("", "a:7", None, secret), Ok(Some(BootstrapPlan::Join)));
        for (result, expected) in [
            (plan_for("1@a", "", None, None), "--node-id 1"),
            (plan_for("", "a", None, Some("short")), "--cluster-secret with at least 16"),
            (plan_for("2@a 2@b", "", None, secret), "twice"),
            (plan_for("", "a", Some(3), secret), "exclude each other"),
            (plan_for("", "", Some(200), secret), "at most"),
        ] {
            assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{result:?}");
        }
        assert!(parse_cluster_id("xyz").is_err() && parse_cluster_id(&"+".repeat(32)).is_err());
    }
}
