//! Parses a server address: `host:port`, `tcp://host:port` or `ws://host:port`.

use std::str::FromStr;

use crate::ConnectError;
use crate::wire::Transport;

/// The parsed server address of a [`Connection`](crate::Connection).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub transport: Transport,
    /// The `host:port` to connect to, without the scheme.
    pub host: String,
}

impl FromStr for Address {
    type Err = ConnectError;

    fn from_str(text: &str) -> Result<Address, ConnectError> {
        let invalid = |hint| ConnectError::Address(format!("invalid address '{text}': {hint}"));
        let (scheme, rest) = text.split_once("://").unwrap_or(("tcp", text));
        let transport = match scheme {
            "tcp" => Transport::Tcp,
            "ws" => Transport::WebSocket,
            "wss" => return Err(invalid("TLS is not supported; use ws:// or tcp://")),
            _ => return Err(invalid("expected host:port or ws://host:port")),
        };
        let host = rest.trim_end_matches('/');
        let port = host.rsplit_once(':').and_then(|(name, port)| port.parse::<u16>().ok().filter(|_| !name.is_empty()));
        match port {
            Some(_) => Ok(Address { transport, host: host.to_owned() }),
            None => Err(invalid("expected host:port, such as 127.0.0.1:5100")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_selects_transport() {
        let parse = |text: &str| text.parse::<Address>().map(|a| (a.transport, a.host)).map_err(|e| e.to_string());
        assert_eq!(parse("h:1"), Ok((Transport::Tcp, "h:1".into())));
        assert_eq!(parse("tcp://[::1]:5100"), Ok((Transport::Tcp, "[::1]:5100".into())));
        assert_eq!(parse("ws://h:5200/"), Ok((Transport::WebSocket, "h:5200".into())));
        for bad in ["h", "h:x", ":1", "http://h:1", "wss://h:1", ""] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
