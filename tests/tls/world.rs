//! An authority, a server with its certificate, and people who believe it.

use rustls::pki_types::{CertificateDer, pem::PemObject};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use serde_json::{Value, json};
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tungstenite::{Message, WebSocket};
use wukong_tests::support::{Options, Server, TempDir, wait_for};

pub const PATIENCE: Duration = Duration::from_secs(60);
pub const HERE: &str = "subjectAltName=IP:127.0.0.1,IP:127.0.0.2";
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

pub type Stream = StreamOwned<ClientConnection, TcpStream>;

pub struct Authority(TempDir);

impl Authority {
    pub fn new() -> Self {
        let authority = Self(TempDir::new());
        authority.openssl(&format!("req -x509 {NEW_KEY} -subj /CN=authority -keyout ca.key -out ca.pem"));
        authority
    }

    fn openssl(&self, words: &str) {
        let made = Command::new("openssl").args(words.split(' ')).current_dir(self.0.path()).output();
        assert!(made.as_ref().is_ok_and(|made| made.status.success()), "openssl {words}: {made:?}");
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Makes `cert.pem` and `key.pem` in `dir`.
    pub fn certify(&self, dir: &Path, extensions: &str, days: u32) {
        fs::write(self.file("extensions"), extensions).unwrap();
        self.openssl(&format!("req -new {NEW_KEY} -subj /CN=server -keyout key.pem -out request"));
        let sign = "x509 -req -in request -CA ca.pem -CAkey ca.key -CAcreateserial -extfile extensions -out cert.pem";
        self.openssl(&format!("{sign} -days {days}"));
        if days == 0 {
            // It is valid in the second in which it was made.
            std::thread::sleep(Duration::from_millis(1_100));
        }
        ["cert.pem", "key.pem"].iter().for_each(|name| fs::rename(self.file(name), dir.join(name)).unwrap());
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

pub fn plain(addr: &str) -> TcpStream {
    let tcp = TcpStream::connect(addr).unwrap();
    tcp.set_read_timeout(Some(PATIENCE)).and_then(|()| tcp.set_nodelay(true)).unwrap();
    tcp
}

pub fn connect(config: &Arc<ClientConfig>, addr: &str) -> Stream {
    let tcp = plain(addr);
    StreamOwned::new(ClientConnection::new(config.clone(), tcp.peer_addr().unwrap().ip().into()).unwrap(), tcp)
}

/// Gives a server that does not run yet a certificate, and TLS for clients and the API.
pub fn secure(server: &mut Server, authority: &Authority) {
    authority.certify(server.dir(), HERE, 30);
    server.options = std::mem::take(&mut server.options)
        .env("WK_WSSADDR", "wss://127.0.0.1:0")
        .env("WK_TLS_TCPADDR", "127.0.0.1:0")
        .env("WK_TLS_HTTPS", "api,manager,demo")
        .env("WK_WSSCONFIG_CERTFILE", server.dir().join("cert.pem"))
        .env("WK_WSSCONFIG_KEYFILE", server.dir().join("key.pem"));
}

pub fn start(options: Options) -> (Server, Authority) {
    let (mut server, authority) = (Server::new(options), Authority::new());
    secure(&mut server, &authority);
    server.launch();
    (server, authority)
}

/// The address of a port, by its name in the ready file.
pub fn port(server: &Server, name: &str) -> String {
    let ready: Value = serde_json::from_slice(&fs::read(server.ready_file()).unwrap()).unwrap();
    ready[name].as_str().unwrap_or_else(|| panic!("no {name} in {ready}")).to_owned()
}

pub fn until_logged(server: &Server, words: &str) {
    wait_for(words, PATIENCE, || server.log().contains(words).then_some(()));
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
pub struct Person<S = Stream>(pub WebSocket<S>);

impl Person {
    pub fn at(server: &Server, authority: &Authority, uid: &str) -> Self {
        Self::new(authority.connect(&port(server, "wss")), uid)
    }
}

impl<S: Read + Write> Person<S> {
    pub fn new(stream: S, uid: &str) -> Self {
        let opened = tungstenite::client("ws://localhost/", stream).unwrap_or_else(|e| panic!("{e}"));
        let mut person = Self(opened.0);
        person.ask(&login(uid));
        person
    }

    fn next(&mut self) -> Value {
        loop {
            if let Message::Text(text) = self.0.read().unwrap() {
                return serde_json::from_str(&text).unwrap();
            }
        }
    }

    fn ask(&mut self, request: &Value) {
        self.0.send(Message::text(request.to_string())).unwrap();
        let answer = self.next();
        assert_eq!(answer["result"]["reasonCode"], 1, "{answer}");
    }

    pub fn say(&mut self, to: &str, text: &str) {
        let params = json!({"channelId": to, "channelType": 1, "payload": {"content": text}});
        self.ask(&json!({"method": "send", "id": "2", "params": params}));
    }

    pub fn hears(&mut self, text: &str) {
        let message = self.next();
        assert!(message["params"]["payload"]["content"] == text, "{:.300}", message.to_string());
        let params =
            json!({"messageId": message["params"]["messageId"], "messageSeq": message["params"]["messageSeq"]});
        self.0.send(Message::text(json!({"method": "recvack", "params": params}).to_string())).unwrap();
    }
}
