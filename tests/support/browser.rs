//! Runs the browser tests. They are scripts in `web/tests` that drive Chromium through `web/tests/harness.mjs`.

use serde_json::Value;
use std::process::Command;

/// Runs `web/tests/SCRIPT`, passing `params` as JSON in `TEST_PARAMS`, and returns what it printed.
///
/// # Panics
/// Panics if the script fails. The message includes the script's output and the content of its browser windows.
pub fn run(script: &str, params: &Value) -> String {
    let web = crate::workspace_root().join("web");
    assert!(web.join("node_modules").is_dir(), "web/node_modules is missing: `scripts/setup.sh smoke` installs it");
    let output = Command::new("node")
        .arg(web.join("tests").join(script))
        .env("TEST_PARAMS", params.to_string())
        .output()
        .expect("failed to run node: install Node.js 18 or newer");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{script} failed:\n{printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}
