//! Opens TCP connections to peers. While DNS fails or hangs, a host name keeps the addresses that it last had.
//!
//! An outdated address is safe, because the handshake checks the secret and the identity of the node.

use crate::peers::CONNECT_TIMEOUT;
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tower::{ServiceExt, service_fn};
use wukong_util::sync::lock;

/// Time from the start of a lookup after which the last known addresses are used.
const LOOKUP_WAIT: Duration = Duration::from_millis(250);
/// Maximum number of cached host names. Above it, the name with the oldest lookup is removed.
const HOSTS_MAX: usize = 128;

/// The latest lookup of each host name. Links and node RPCs share the cache.
static LOOKUPS: Mutex<BTreeMap<String, Lookup>> = Mutex::new(BTreeMap::new());

/// The addresses of a host, or the reason why none is known.
type LookupResult = Result<Vec<SocketAddr>, String>;

/// A running or finished lookup of one host name.
#[derive(Clone)]
struct Lookup {
    started_at: Instant,
    /// The last successful result, or else the last error. The channel closes when the lookup ends.
    result: watch::Receiver<LookupResult>,
}

/// Connects to the host and the port of `uri`.
pub(super) async fn connect(uri: Uri) -> io::Result<TcpStream> {
    let resolver = service_fn(|name: Name| async move {
        let query = |host: &str| Ok((host, 0).to_socket_addrs().map_err(|error| error.to_string())?.collect());
        resolve(name.as_str(), query).await.map(Vec::into_iter)
    });
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let stream = connector.oneshot(uri).await.map_err(|error| io::Error::other(super::tonic::root_cause(&error)))?;
    Ok(stream.into_inner())
}

/// Returns the addresses of `host`. `query` is the blocking call of the resolver.
async fn resolve(host: &str, query: fn(&str) -> LookupResult) -> LookupResult {
    let Lookup { started_at, mut result } = start_lookup(host, query).map_err(|error| error.to_string())?;
    let has_addrs = result.borrow().is_ok();
    let finished = async { while result.changed().await.is_ok() {} };
    if has_addrs {
        // After the timeout, the lookup continues, and the next connection uses its result.
        let _ = timeout_at(started_at + LOOKUP_WAIT, finished).await;
    } else {
        finished.await;
    }
    result.borrow().clone()
}

/// Starts a lookup of `host` unless one is running, so that a hung resolver blocks only one thread for each name.
fn start_lookup(host: &str, query: fn(&str) -> LookupResult) -> io::Result<Lookup> {
    let mut lookups = lock(&LOOKUPS);
    let (sender, result) = watch::channel(match lookups.get(host) {
        Some(running) if running.result.has_changed().is_ok() => return Ok(running.clone()),
        Some(finished) => finished.result.borrow().clone(),
        None => Err(format!("the lookup of {host} has no result")),
    });
    let name = host.to_owned();
    let lookup = Lookup { started_at: Instant::now(), result };
    std::thread::Builder::new().name("dns".to_owned()).spawn(move || {
        let found = query(&name);
        if found.is_ok() || sender.borrow().is_err() {
            drop(sender.send_replace(found));
        }
    })?;
    lookups.insert(host.to_owned(), lookup.clone());
    if lookups.len() > HOSTS_MAX {
        let oldest = lookups.values().map(|lookup| lookup.started_at).min();
        lookups.retain(|_, lookup| Some(lookup.started_at) != oldest);
    }
    Ok(lookup)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "peer.test";

    fn addrs(last_byte: u8) -> Vec<SocketAddr> {
        vec![([10, 0, 0, last_byte], 0).into()]
    }

    /// Runs one lookup to its end, and returns the cached result.
    async fn finish_lookup(query: fn(&str) -> LookupResult) -> LookupResult {
        let mut result = start_lookup(HOST, query).unwrap().result;
        while result.changed().await.is_ok() {}
        result.borrow().clone()
    }

    #[tokio::test]
    async fn name_keeps_its_last_addresses_while_dns_fails_or_hangs() {
        assert_eq!(resolve(HOST, |_| Err("down".into())).await, Err("down".into()));
        assert_eq!(resolve(HOST, |_| Ok(addrs(1))).await, Ok(addrs(1)));
        assert_eq!(finish_lookup(|_| Ok(addrs(2))).await, Ok(addrs(2)));
        assert_eq!(finish_lookup(|_| Err("down".into())).await, Ok(addrs(2)));
        let hang = |_: &str| loop {
            std::thread::park();
        };
        assert_eq!(resolve(HOST, hang).await, Ok(addrs(2)));
        assert_eq!(resolve(HOST, |_| Ok(addrs(3))).await, Ok(addrs(2)), "no second lookup may start");
    }
}
