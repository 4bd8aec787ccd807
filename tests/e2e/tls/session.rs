//! Polls the server side of a TLS connection by hand, to reach states that a client cannot force on a running server.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use wukong_net::tls::{CertFiles, MaybeTlsStream, RELOAD_INTERVAL, Tls, TlsConfig};
use wukong_tests::support::tls::{CertAuthority, Stream, certificate};
use wukong_tests::support::{TIMEOUT, TempDir};

/// The largest plaintext of one TLS record. Its ciphertext exceeds the budget of one poll.
const RECORD_BYTES: usize = 16 * 1024;

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

fn complete<T>(runtime: &Runtime, io: impl Future<Output = std::io::Result<T>>) -> T {
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, io).await }).expect("timed out").unwrap()
}

/// Returns both ends of a connection after the handshake. The runtime sees socket events only inside [`complete`].
fn connect() -> (Runtime, MaybeTlsStream, Stream) {
    let (ca, dir) = (CertAuthority::new(), TempDir::new());
    ca.issue(dir.path(), certificate());
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
    let config = TlsConfig { public: Some(CertFiles { section: "tls", cert, key, ca: None }), ..TlsConfig::default() };
    let credentials = Tls::start(&config, RELOAD_INTERVAL).unwrap().public;

    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let listener = complete(&runtime, TcpListener::bind("127.0.0.1:0"));
    let mut client = ca.connect(&listener.local_addr().unwrap().to_string());
    let (tcp, peer) = complete(&runtime, listener.accept());
    let mut server = MaybeTlsStream::new(tcp, peer.ip(), credentials);
    thread::scope(|scope| {
        scope.spawn(|| client.write_all(&[1]).and_then(|()| client.flush()).unwrap());
        assert_eq!(complete(&runtime, server.read_u8()), 1);
    });
    (runtime, server, client)
}

#[test]
fn read_yields_when_its_budget_is_used_and_then_continues() {
    let (runtime, mut server, mut client) = connect();
    let (sent, mut ciphertext) = (vec![7_u8; RECORD_BYTES], Vec::<u8>::new());
    client.conn.writer().write_all(&sent).unwrap();
    client.conn.write_tls(&mut ciphertext).unwrap();
    let last_byte = ciphertext.pop().unwrap();
    // Unlike bytes in the socket, these are certain to be available to the first poll.
    server.replay_initial_bytes(Ipv4Addr::LOCALHOST.into(), ciphertext);

    let (wakes, mut received) = (Arc::new(WakeCounter::default()), vec![0_u8; RECORD_BYTES]);
    let waker = Waker::from(wakes.clone());
    let poll = Pin::new(&mut server).poll_read(&mut Context::from_waker(&waker), &mut ReadBuf::new(&mut received));
    assert!(poll.is_pending());
    assert_eq!(wakes.0.load(SeqCst), 1, "a read that yields must schedule the next poll");

    client.sock.write_all(&[last_byte]).unwrap();
    complete(&runtime, server.read_exact(&mut received));
    assert_eq!(received, sent);
}

#[test]
fn shutdown_of_full_socket_waits_and_loses_nothing() {
    let (runtime, mut server, mut client) = connect();
    let (mut cx, mut written) = (Context::from_waker(Waker::noop()), 0);
    while let Poll::Ready(result) = Pin::new(&mut server).poll_write(&mut cx, &[7; RECORD_BYTES]) {
        written += result.unwrap();
    }
    assert!(server.has_output());
    assert!(Pin::new(&mut server).poll_shutdown(&mut cx).is_pending());

    let reader = thread::spawn(move || client.read_to_end(&mut Vec::new()));
    complete(&runtime, server.shutdown());
    assert_eq!(reader.join().unwrap().expect("the stream must end with close_notify"), written);
}
