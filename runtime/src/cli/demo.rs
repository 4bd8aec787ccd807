//! The options of the chat page.

use super::config::parse_address;
use clap::builder::BoolishValueParser;
use std::net::SocketAddr;
use wukong_http::demo::DemoOptions;
use wukong_util::access::Host;

#[derive(Clone, Debug, clap::Args)]
pub struct DemoArgs {
    /// Serve the chat page, with which to try the server in a browser
    #[arg(long, env = "WK_DEMO_ON", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = BoolishValueParser::new())]
    demo_on: bool,

    /// Where the chat page is served [default: 127.0.0.1:5172, if that is free]
    #[arg(long, env = "WK_DEMO_ADDR", value_name = "HOST:PORT", value_parser = parse_address)]
    demo_addr: Option<SocketAddr>,

    /// Where the chat page finds the HTTP API [default: at the page's own host, and the port of --http-addr]
    #[arg(long, env = "WK_EXTERNAL_APIURL", value_name = "URL", value_parser = parse_api_url)]
    external_api_url: Option<String>,
}

impl DemoArgs {
    /// None: the page is off.
    pub fn options(&self) -> Option<DemoOptions> {
        self.demo_on.then(|| DemoOptions { addr: self.demo_addr, api_url: self.external_api_url.clone() })
    }
}

/// Every visitor is told this URL, so it may not hold a password.
fn parse_api_url(text: &str) -> Result<String, String> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    if !matches!(scheme, "http" | "https") || Host::from_address(rest).is_none() || rest.contains(['?', '#']) {
        return Err("give a URL without a password or a query, like https://im.example.com/api".to_owned());
    }
    Ok(format!("{scheme}://{}", rest.trim_end_matches('/')))
}
