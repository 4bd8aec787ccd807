//! TLS between nodes.

use rustix::process::Signal;
use std::fs;
use std::io::Read;
use wukong_tests::support::tls::{Authority, Person, certificate, certificate_for, get, secure};
use wukong_tests::support::{Cluster, Options, Server};

fn believe(node: &Server, authorities: &[&Authority]) {
    let all: Vec<u8> = authorities.iter().flat_map(|authority| fs::read(authority.file("ca.pem")).unwrap()).collect();
    fs::write(node.dir().join("ca.pem"), all).unwrap();
}

/// The node shows to other nodes what it shows to clients.
fn enrol(node: &mut Server, authority: &Authority) {
    secure(node, authority);
    believe(node, &[authority]);
    for (key, file) in [("CERT", "cert.pem"), ("KEY", "key.pem"), ("CA", "ca.pem")] {
        node.options.env.push((format!("WK_CLUSTER_{key}FILE"), node.dir().join(file).into()));
    }
}

fn spawn(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
}

#[test]
fn three_nodes_serve_with_tls_everywhere_and_change_their_authority() {
    let (old, new) = (Authority::new(), Authority::new());
    let mut cluster = Cluster::by_joining(3, &Options::default());
    cluster.nodes.iter_mut().for_each(|node| enrol(node, &old));
    cluster.launch();
    let (mut ann, mut bob) = (Person::at(&cluster.nodes[0], &old, "ann"), Person::at(&cluster.nodes[2], &old, "bob"));
    for text in (0..10).map(|n| n.to_string().repeat(30_000)) {
        ann.say("bob", &text);
        bob.hears(&text);
    }
    let refusal = old.connect(&cluster.peer_addr(1)).read(&mut [0]).unwrap_err();
    assert!(refusal.to_string().contains("CertificateRequired"), "{refusal}");

    for node in &mut cluster.nodes {
        new.certify(node.dir(), certificate());
        believe(node, &[&new]);
        node.signal(Signal::HUP);
        node.wait_for_log("the certificates of cluster are reloaded");
    }
    bob.say("ann", "links stay");
    ann.hears("links stay");
    // It dials one node and is dialled by the other, and knows the new authority only.
    cluster.nodes[1].sigterm();
    cluster.launch();
    let mut carol = Person::at(&cluster.nodes[1], &new, "carol");
    Person::at(&cluster.nodes[0], &new, "dave").say("carol", "linked anew");
    carol.hears("linked anew");
}

#[test]
fn both_ends_explain_that_only_one_has_tls() {
    let (mut cluster, authority) = (Cluster::by_list(2, &Options::default()), Authority::new());
    enrol(&mut cluster.nodes[0], &authority);
    spawn(&mut cluster);
    for (n, why) in
        ["this node speaks it and that one does not", "that node speaks it and this one does not"].iter().enumerate()
    {
        cluster.nodes[n].wait_for_log(&format!("{}: TLS: {why}", cluster.peer_addr(1 - n)));
        cluster.nodes[n].wait_for_log(&format!("is no link: TLS: {why}"));
    }
    let probe = get(authority.connect(&cluster.nodes[0].http()), "/readyz");
    assert!(probe.starts_with("HTTP/1.1 503"), "{probe}");
}

#[test]
fn a_wrong_authority_or_name_is_explained_and_mended_without_a_restart() {
    let (mut cluster, ours, other) = (Cluster::by_list(2, &Options::default()), Authority::new(), Authority::new());
    enrol(&mut cluster.nodes[0], &ours);
    enrol(&mut cluster.nodes[1], &other);
    believe(&cluster.nodes[1], &[&ours, &other]);
    spawn(&mut cluster);
    let dialler_says = |cluster: &Cluster, n: usize, why: &str| {
        cluster.nodes[n].wait_for_log(&format!("{}: TLS: {why}", cluster.peer_addr(1 - n)));
    };
    dialler_says(
        &cluster,
        0,
        "the certificate of that node is not signed by an authority in this node's cluster.caFile",
    );
    dialler_says(&cluster, 1, "that node refuses the certificate of this one");

    ours.certify(cluster.nodes[1].dir(), certificate_for(&["elsewhere"]));
    // The signal saves the wait for the next periodic check of the files. The second change below relies on that check.
    cluster.nodes[1].signal(Signal::HUP);
    dialler_says(&cluster, 0, "the certificate of that node does not name 127.0.0.1, by which it is dialled");
    ours.certify(cluster.nodes[1].dir(), certificate());
    cluster.launch();
}
