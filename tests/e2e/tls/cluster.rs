//! Tests TLS between nodes.

use rustix::process::Signal;
use std::fs;
use std::io::Read;
use wukong_tests::support::tls::{CertAuthority, WsClient, certificate, certificate_for, enable_tls, get};
use wukong_tests::support::{Cluster, Options, Server, wait_until};

/// Replaces the file that lists the CAs that `node` trusts for connections between nodes.
fn trust_cas(node: &Server, cas: &[&CertAuthority]) {
    let bundle: Vec<u8> = cas.iter().flat_map(|ca| fs::read(ca.file("ca.pem")).unwrap()).collect();
    fs::write(node.dir().join("ca.pem"), bundle).unwrap();
}

/// Enables TLS for clients and between nodes, with the same certificate for both.
fn enable_cluster_tls(node: &mut Server, ca: &CertAuthority) {
    enable_tls(node, ca);
    trust_cas(node, &[ca]);
    for (key, file) in [("CERT", "cert.pem"), ("KEY", "key.pem"), ("CA", "ca.pem")] {
        node.options.env.push((format!("WK_CLUSTER_{key}FILE"), node.dir().join(file).into()));
    }
}

/// Starts the process of every node without waiting until the nodes are ready.
fn spawn_nodes(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
}

#[test]
fn cluster_serves_with_tls_on_all_ports_and_rotates_ca() {
    let (old_ca, new_ca) = (CertAuthority::new(), CertAuthority::new());
    let mut cluster = Cluster::with_join(3, &Options::default());
    cluster.nodes.iter_mut().for_each(|node| enable_cluster_tls(node, &old_ca));
    cluster.launch();
    let (mut ann, mut bob) =
        (WsClient::connect(&cluster.nodes[0], &old_ca, "ann"), WsClient::connect(&cluster.nodes[2], &old_ca, "bob"));
    for text in (0..10).map(|n| n.to_string().repeat(30_000)) {
        ann.send("bob", &text);
        bob.expect_message(&text);
    }
    // The port for other nodes rejects a client that presents no certificate.
    let refusal = old_ca.connect(&cluster.peer_addr(1)).read(&mut [0]).unwrap_err();
    assert!(refusal.to_string().contains("CertificateRequired"), "{refusal}");

    // Switch every node to the new CA. The existing links between the nodes must stay up.
    for node in &mut cluster.nodes {
        new_ca.issue(node.dir(), certificate());
        trust_cas(node, &[&new_ca]);
        node.signal(Signal::HUP);
        node.wait_for_log("certificates are reloaded and apply to new connections section=cluster");
    }
    bob.send("ann", "links stay");
    ann.expect_message("links stay");
    // The restarted node trusts only the new CA. It connects to one peer and accepts a connection from the other, so
    // this tests the new certificates in both directions.
    cluster.nodes[1].sigterm();
    cluster.launch();
    let mut carol = WsClient::connect(&cluster.nodes[1], &new_ca, "carol");
    WsClient::connect(&cluster.nodes[0], &new_ca, "dave").send("carol", "linked again");
    carol.expect_message("linked again");
}

#[test]
fn both_nodes_log_error_when_only_one_uses_tls() {
    let (mut cluster, ca) = (Cluster::with_node_list(2, &Options::default()), CertAuthority::new());
    enable_cluster_tls(&mut cluster.nodes[0], &ca);
    spawn_nodes(&mut cluster);
    for (n, reason) in
        ["this node uses TLS, but the peer does not", "the peer uses TLS, but this node does not"].iter().enumerate()
    {
        cluster.nodes[n].wait_for_log(&format!("{}: TLS: {reason}", cluster.peer_addr(1 - n)));
        let is_inbound_error = |line: &str| {
            line.contains("connection to the peer port failed") && line.contains(&format!("reason=TLS: {reason}"))
        };
        wait_until("the inbound connection error", || cluster.nodes[n].log().lines().any(is_inbound_error));
    }
    let probe = get(ca.connect(&cluster.nodes[0].http()), "/readyz");
    assert!(probe.starts_with("HTTP/1.1 503"), "{probe}");
}

#[test]
#[ignore = "slow: a variant of TLS between nodes"]
fn wrong_ca_or_hostname_is_logged_and_fixable_without_restart() {
    let (mut cluster, cluster_ca, other_ca) =
        (Cluster::with_node_list(2, &Options::default()), CertAuthority::new(), CertAuthority::new());
    enable_cluster_tls(&mut cluster.nodes[0], &cluster_ca);
    enable_cluster_tls(&mut cluster.nodes[1], &other_ca);
    trust_cas(&cluster.nodes[1], &[&cluster_ca, &other_ca]);
    spawn_nodes(&mut cluster);
    let wait_for_dial_error = |cluster: &Cluster, n: usize, reason: &str| {
        cluster.nodes[n].wait_for_log(&format!("{}: TLS: {reason}", cluster.peer_addr(1 - n)));
    };
    wait_for_dial_error(&cluster, 0, "the peer's certificate is not signed by a CA in this node's cluster.caFile");
    wait_for_dial_error(&cluster, 1, "the peer rejected this node's certificate");

    cluster_ca.issue(cluster.nodes[1].dir(), certificate_for(&["elsewhere"]));
    // SIGHUP reloads the certificate immediately. For the next certificate change, the test sends no signal and waits
    // until the server's periodic check finds the new file.
    cluster.nodes[1].signal(Signal::HUP);
    wait_for_dial_error(&cluster, 0, "the peer's certificate is not valid for 127.0.0.1, the name that was dialed");
    cluster_ca.issue(cluster.nodes[1].dir(), certificate());
    cluster.launch();
}
