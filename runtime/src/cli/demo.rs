//! The options of the built-in chat page, which upstream WuKongIM calls the demo.

use super::config::parse_address;
use clap::builder::BoolishValueParser;
use std::net::SocketAddr;
use wukong_http::demo::DemoOptions;
use wukong_util::access::Host;

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = super::help::WEB)]
pub struct DemoArgs {
    /// Serve the chat page, a web client for trying the server.
    #[arg(long, env = "WK_DEMO_ON", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = BoolishValueParser::new())]
    demo_on: bool,

    /// Listen address of the chat page. [default: 127.0.0.1:5172, if that port is free]
    #[arg(long, env = "WK_DEMO_ADDR", value_name = "HOST:PORT", value_parser = parse_address)]
    demo_addr: Option<SocketAddr>,

    /// URL at which the chat page calls the HTTP API. [default: the page's host and the port of --http-addr]
    #[arg(long, env = "WK_EXTERNAL_APIURL", value_name = "URL", value_parser = parse_api_url)]
    external_api_url: Option<String>,
}

impl DemoArgs {
    /// Returns the options of the chat page, or `None` if it is disabled.
    pub fn options(&self) -> Option<DemoOptions> {
        self.demo_on.then(|| DemoOptions { addr: self.demo_addr, api_url: self.external_api_url.clone() })
    }
}

/// Parses the value of `--external-api-url`. Every visitor of the chat page receives this URL, so it must not contain a
/// password.
fn parse_api_url(text: &str) -> Result<String, String> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    if !matches!(scheme, "http" | "https") || Host::from_address(rest).is_none() || rest.contains(['?', '#']) {
        return Err("expected a URL without a password or query, such as https://im.example.com/api".to_owned());
    }
    Ok(format!("{scheme}://{}", rest.trim_end_matches('/')))
}
