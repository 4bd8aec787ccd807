//! Whether a request may be the work of a web page that a stranger made.
//!
//! A browser sends requests to this machine and to its network for any page that it shows. Without a manager token nothing else would
//! keep such a page from reading and sending messages. Two signs tell it from a back end: the browser names the page's origin, and,
//! where a stranger's own name was pointed at this server to make both one site, the server is called by that name.

use super::{Host, Origin, Origins};
use std::fmt;

/// Bytes of a stranger's text that are repeated.
const SHOWN_MAX: usize = 100;

/// Stands for a header that is no text: it is no host, and no origin.
pub const UNREADABLE: &str = "?";

/// What a request says of where it comes from.
#[derive(Clone, Debug, Default)]
pub struct Call<'a> {
    /// How the server was called: `Host`, and the authority of an absolute URI.
    pub hosts: Vec<&'a str>,
    /// `Origin`; browsers send it with everything but plain GETs.
    pub origins: Vec<&'a str>,
    /// `Sec-Fetch-Site: cross-site`, which browsers also send with images and forms.
    pub cross_site: bool,
}

/// Who is served while there is no manager token.
#[derive(Clone, Debug, Default)]
pub struct Pages {
    pub origins: Origins,
    /// Names that belong to this server.
    pub hosts: Vec<Host>,
}

/// Why a request is refused. `Display` says what to set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stranger {
    /// The server was called by a name that may be anybody's.
    Host(String),
    /// A page of another origin.
    Page(String),
    /// A page that does not say which.
    HiddenPage,
}

impl Pages {
    /// # Errors
    /// The request may come from a stranger's page.
    pub fn judge(&self, call: &Call<'_>) -> Result<(), Stranger> {
        let mut hosts = Vec::with_capacity(1);
        // An empty name is none: clients without one must say so (RFC 9112, 3.2), and browsers always have one.
        for text in call.hosts.iter().filter(|text| !text.is_empty()) {
            match Host::with_port(text) {
                Some((host, _)) if !host.may_be_a_strangers() || self.hosts.contains(&host) => hosts.push(host),
                _ => return Err(Stranger::Host(shown(text))),
            }
        }
        for text in &call.origins {
            let own = |page: &Origin| {
                let host = page.host();
                host.is_loopback()
                    || self.origins.0.contains(page)
                    || !hosts.is_empty() && hosts.iter().all(|h| h == host)
            };
            match Origin::read(text) {
                Some(page) if own(&page) => {}
                Some(page) => return Err(Stranger::Page(shown(&page.to_string()))),
                None => return Err(Stranger::HiddenPage),
            }
        }
        if call.cross_site && call.origins.is_empty() { Err(Stranger::HiddenPage) } else { Ok(()) }
    }
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}

impl fmt::Display for Stranger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(name) => write!(
                f,
                "while there is no manager token, this server does not answer to the name {name:?}, which a stranger could own: call \
                 it by its address, name it with --allowed-hosts, or set --manager-token"
            ),
            Self::Page(origin) => write!(
                f,
                "while there is no manager token, pages of {origin} may not use this API: if they are yours, set --allowed-origins \
                 {origin}, or set --manager-token"
            ),
            Self::HiddenPage => f.write_str(
                "while there is no manager token, web pages of other sites may not use this API: set --manager-token, or \
                 --allowed-origins for pages that say where they are from",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call<'a>(hosts: &[&'a str], origins: &[&'a str]) -> Call<'a> {
        Call { hosts: hosts.to_vec(), origins: origins.to_vec(), cross_site: false }
    }

    #[test]
    fn back_ends_and_own_pages_are_served() {
        let pages = Pages {
            origins: Origins(vec!["https://admin.example.com".parse().unwrap()]),
            hosts: vec!["im.example.com".parse().unwrap()],
        };
        for (hosts, origins) in [
            (&["127.0.0.1:5001"][..], &[][..]),
            (&["wukongim:5001"], &[]),
            (&["im.example.com:5001"], &[]),
            (&[], &[]),
            (&[""], &[]),
            (&[], &["http://localhost:3000"]),
            (&["127.0.0.1:5001"], &["http://localhost:3000"]),
            (&["192.168.0.7:5001"], &["http://192.168.0.7:8080"]),
            (&["im.example.com"], &["https://im.example.com"]),
            (&["127.0.0.1:5001"], &["https://admin.example.com"]),
        ] {
            assert_eq!(pages.judge(&call(hosts, origins)), Ok(()), "{hosts:?} {origins:?}");
        }
    }

    #[test]
    fn strangers_are_not() {
        let pages = Pages::default();
        let host = |name: &str| Stranger::Host(name.to_owned());
        let page = |name: &str| Stranger::Page(name.to_owned());
        for (hosts, origins, expected) in [
            (&["127.0.0.1:5001"][..], &["https://evil.example"][..], page("https://evil.example")),
            (&["127.0.0.1:5001"], &["null"], Stranger::HiddenPage),
            (&["127.0.0.1:5001"], &[""], Stranger::HiddenPage),
            (&["127.0.0.1:5001"], &["http://localhost", "https://evil.example"], page("https://evil.example")),
            (&["127.0.0.1:5001"], &["http://localhost.evil.example"], page("http://localhost.evil.example")),
            (&[], &["https://evil.example"], page("https://evil.example")),
            // The stranger's name points here: both names are the same.
            (&["evil.example:5001"], &["http://evil.example:5001"], host("evil.example:5001")),
            (&["evil.example:5001"], &[], host("evil.example:5001")),
            (&["127.0.0.1", "evil.example"], &[], host("evil.example")),
            (&["a b"], &[], host("a b")),
            (&[UNREADABLE], &[], host(UNREADABLE)),
            (&["127.0.0.1"], &[UNREADABLE], Stranger::HiddenPage),
            (&[""], &["https://evil.example"], page("https://evil.example")),
            (&["a", "b"], &["http://a"], page("http://a")),
        ] {
            assert_eq!(pages.judge(&call(hosts, origins)), Err(expected), "{hosts:?} {origins:?}");
        }
        let image = Call { cross_site: true, ..call(&["127.0.0.1:5001"], &[]) };
        assert_eq!(pages.judge(&image), Err(Stranger::HiddenPage));
        let own = Call { cross_site: true, ..call(&["127.0.0.1:5001"], &["http://localhost:3000"]) };
        assert_eq!(pages.judge(&own), Ok(()), "localhost and 127.0.0.1 are two sites, and one machine");
    }

    #[test]
    fn refusals_say_what_to_set() {
        for (stranger, wanted) in [
            (Stranger::Host("evil.example".into()), "--allowed-hosts"),
            (Stranger::Page("https://evil.example".into()), "--allowed-origins https://evil.example"),
            (Stranger::HiddenPage, "--allowed-origins"),
        ] {
            let told = stranger.to_string();
            assert!(told.contains(wanted) && told.contains("--manager-token"), "{told}");
        }
        let long = "x.".repeat(5_000);
        let Err(Stranger::Host(told)) = Pages::default().judge(&call(&[&long], &[])) else { panic!("served") };
        assert_eq!(told.len(), SHOWN_MAX);
    }
}
