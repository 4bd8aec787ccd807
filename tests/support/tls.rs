//! An authority, a server with its certificate, and people who believe it.

use super::{Options, Server, TempDir};
use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use serde_json::{Value, json};
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsAcceptor;
use tungstenite::{Message, WebSocket};

pub const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub type Stream = StreamOwned<ClientConnection, TcpStream>;

/// Parameters of a server certificate for these host names or IP addresses.
pub fn certificate_for(names: &[&str]) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::from_iter(names.iter().map(|name| name.to_string()))).unwrap();
    params.distinguished_name.push(DnType::CommonName, "server");
    params
}

/// Parameters of a server certificate for the loopback addresses that the tests use.
pub fn certificate() -> CertificateParams {
    certificate_for(&["127.0.0.1", "127.0.0.2"])
}

/// Writes a self-signed `cert.pem` for 127.0.0.1 and localhost, and its `key.pem`, to `dir`.
pub fn self_signed(dir: &Path) {
    let key = KeyPair::generate().unwrap();
    write_pair(dir, &certificate_for(&["127.0.0.1", "localhost"]).self_signed(&key).unwrap(), &key);
}

/// Replaces each file atomically, because a running server may read it at any time.
fn write_pair(dir: &Path, certificate: &Certificate, key: &KeyPair) {
    for (name, pem) in [("cert.pem", certificate.pem()), ("key.pem", key.serialize_pem())] {
        let staged = dir.join(name).with_extension("new");
        fs::write(&staged, pem).and_then(|()| fs::rename(&staged, dir.join(name))).unwrap();
    }
}

/// The TLS side of a test backend that presents `cert.pem` and `key.pem` of `dir`.
pub fn acceptor(dir: &Path) -> TlsAcceptor {
    let chain = vec![CertificateDer::from_pem_file(dir.join("cert.pem")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(dir.join("key.pem")).unwrap();
    #[allow(deprecated, reason = "the provider that the server has")]
    let builder = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut tls = builder.with_single_cert(chain, key).unwrap();
    tls.alpn_protocols = vec!["h2".into(), "http/1.1".into()];
    Arc::new(tls).into()
}

/// A certificate authority. Its certificate and key are the files `ca.pem` and `ca.key`.
pub struct CertAuthority {
    dir: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Default for CertAuthority {
    fn default() -> Self {
        Self::new()
    }
}

impl CertAuthority {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let ca = Self { dir: TempDir::new(), issuer };
        fs::write(ca.file("ca.pem"), ca.issuer.pem()).unwrap();
        fs::write(ca.file("ca.key"), ca.issuer.key().serialize_pem()).unwrap();
        ca
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Makes `cert.pem` and `key.pem` in `dir`.
    pub fn issue(&self, dir: &Path, params: CertificateParams) {
        let key = KeyPair::generate().unwrap();
        write_pair(dir, &params.signed_by(&key, &self.issuer).unwrap(), &key);
    }

    pub fn config(&self, version: &'static SupportedProtocolVersion) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.file("ca.pem")).unwrap()).unwrap();
        #[allow(deprecated, reason = "the provider that the server has")]
        let builder = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        builder.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots).with_no_client_auth().into()
    }

    /// Nothing is said yet.
    pub fn connect(&self, addr: &str) -> Stream {
        connect(&self.config(&rustls::version::TLS13), addr)
    }

    pub fn handshake(&self, addr: &str) -> io::Result<()> {
        let mut stream = self.connect(addr);
        stream.conn.complete_io(&mut stream.sock).map(drop)
    }
}

pub fn connect_plain(addr: &str) -> TcpStream {
    let tcp = TcpStream::connect(addr).unwrap();
    tcp.set_read_timeout(Some(READ_TIMEOUT)).and_then(|()| tcp.set_nodelay(true)).unwrap();
    tcp
}

pub fn connect(config: &Arc<ClientConfig>, addr: &str) -> Stream {
    let tcp = connect_plain(addr);
    StreamOwned::new(ClientConnection::new(config.clone(), tcp.peer_addr().unwrap().ip().into()).unwrap(), tcp)
}

/// Gives a server that does not run yet a certificate, and TLS for clients and the API.
pub fn enable_tls(server: &mut Server, ca: &CertAuthority) {
    ca.issue(server.dir(), certificate());
    server.options = std::mem::take(&mut server.options)
        .env("WK_WSSADDR", "wss://127.0.0.1:0")
        .env("WK_TLS_TCPADDR", "127.0.0.1:0")
        .env("WK_TLS_HTTPS", "api,manager,demo")
        .env("WK_WSSCONFIG_CERTFILE", server.dir().join("cert.pem"))
        .env("WK_WSSCONFIG_KEYFILE", server.dir().join("key.pem"));
}

pub fn start(options: Options) -> (Server, CertAuthority) {
    let (mut server, ca) = (Server::new(options), CertAuthority::new());
    enable_tls(&mut server, &ca);
    server.launch();
    (server, ca)
}

/// The address of a port, by its name in the ready file.
pub fn addr_of(server: &Server, name: &str) -> String {
    let ready = server.ready_info();
    ready[name].as_str().unwrap_or_else(|| panic!("no {name} in {ready}")).to_owned()
}

/// The whole answer. With TLS it is an error if its end is not announced.
pub fn get(mut stream: impl Read + Write, path: &str) -> String {
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())
        .unwrap();
    io::read_to_string(stream).unwrap()
}

pub fn login(uid: &str) -> Value {
    json!({"method": "connect", "id": "1", "params": {"uid": uid, "token": "any", "deviceFlag": 1}})
}

/// Somebody who has logged in with JSON-RPC over a WebSocket.
pub struct WsClient<S = Stream>(pub WebSocket<S>);

impl WsClient {
    pub fn connect(server: &Server, ca: &CertAuthority, uid: &str) -> Self {
        Self::new(ca.connect(&addr_of(server, "wss")), uid)
    }
}

impl<S: Read + Write> WsClient<S> {
    pub fn new(stream: S, uid: &str) -> Self {
        let opened = tungstenite::client("ws://localhost/", stream).unwrap_or_else(|e| panic!("{e}"));
        let mut client = Self(opened.0);
        client.call(&login(uid));
        client
    }

    fn next(&mut self) -> Value {
        loop {
            if let Message::Text(text) = self.0.read().unwrap() {
                return serde_json::from_str(&text).unwrap();
            }
        }
    }

    fn call(&mut self, request: &Value) {
        self.0.send(Message::text(request.to_string())).unwrap();
        let response = self.next();
        assert_eq!(response["result"]["reasonCode"], 1, "{response}");
    }

    pub fn send(&mut self, to: &str, text: &str) {
        let params = json!({"channelId": to, "channelType": 1, "payload": {"content": text}});
        self.call(&json!({"method": "send", "id": "2", "params": params}));
    }

    pub fn expect_message(&mut self, text: &str) {
        let message = self.next();
        assert!(message["params"]["payload"]["content"] == text, "{:.300}", message.to_string());
        let params =
            json!({"messageId": message["params"]["messageId"], "messageSeq": message["params"]["messageSeq"]});
        self.0.send(Message::text(json!({"method": "recvack", "params": params}).to_string())).unwrap();
    }
}
