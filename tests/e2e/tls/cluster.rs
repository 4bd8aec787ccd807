//! TLS between nodes.

use rustix::process::Signal;
use std::fs;
use std::io::Read;
use wukong_tests::support::tls::{CertAuthority, WsClient, certificate, certificate_for, enable_tls, get};
use wukong_tests::support::{Cluster, Options, Server};

fn trust_cas(node: &Server, cas: &[&CertAuthority]) {
    let bundle: Vec<u8> = cas.iter().flat_map(|ca| fs::read(ca.file("ca.pem")).unwrap()).collect();
    fs::write(node.dir().join("ca.pem"), bundle).unwrap();
}

/// The node shows to other nodes what it shows to clients.
fn enable_cluster_tls(node: &mut Server, ca: &CertAuthority) {
    enable_tls(node, ca);
    trust_cas(node, &[ca]);
    for (key, file) in [("CERT", "cert.pem"), ("KEY", "key.pem"), ("CA", "ca.pem")] {
        node.options.env.push((format!("WK_CLUSTER_{key}FILE"), node.dir().join(file).into()));
    }
}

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
    let refusal = old_ca.connect(&cluster.peer_addr(1)).read(&mut [0]).unwrap_err();
    assert!(refusal.to_string().contains("CertificateRequired"), "{refusal}");

    for node in &mut cluster.nodes {
        new_ca.issue(node.dir(), certificate());
        trust_cas(node, &[&new_ca]);
        node.signal(Signal::HUP);
        node.wait_for_log("the certificates of cluster are reloaded");
    }
    bob.send("ann", "links stay");
    ann.expect_message("links stay");
    // It dials one node and is dialled by the other, and knows the new authority only.
    cluster.nodes[1].sigterm();
    cluster.launch();
    let mut carol = WsClient::connect(&cluster.nodes[1], &new_ca, "carol");
    WsClient::connect(&cluster.nodes[0], &new_ca, "dave").send("carol", "linked anew");
    carol.expect_message("linked anew");
}

#[test]
fn both_nodes_log_error_when_only_one_uses_tls() {
    let (mut cluster, ca) = (Cluster::with_node_list(2, &Options::default()), CertAuthority::new());
    enable_cluster_tls(&mut cluster.nodes[0], &ca);
    spawn_nodes(&mut cluster);
    for (n, reason) in
        ["this node speaks it and that one does not", "that node speaks it and this one does not"].iter().enumerate()
    {
        cluster.nodes[n].wait_for_log(&format!("{}: TLS: {reason}", cluster.peer_addr(1 - n)));
        cluster.nodes[n].wait_for_log(&format!("is no link: TLS: {reason}"));
    }
    let probe = get(ca.connect(&cluster.nodes[0].http()), "/readyz");
    assert!(probe.starts_with("HTTP/1.1 503"), "{probe}");
}

#[test]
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
    wait_for_dial_error(
        &cluster,
        0,
        "the certificate of that node is not signed by an authority in this node's cluster.caFile",
    );
    wait_for_dial_error(&cluster, 1, "that node refuses the certificate of this one");

    cluster_ca.issue(cluster.nodes[1].dir(), certificate_for(&["elsewhere"]));
    // The signal saves the wait for the next periodic check of the files. The second change below relies on that check.
    cluster.nodes[1].signal(Signal::HUP);
    wait_for_dial_error(&cluster, 0, "the certificate of that node does not name 127.0.0.1, by which it is dialled");
    cluster_ca.issue(cluster.nodes[1].dir(), certificate());
    cluster.launch();
}
