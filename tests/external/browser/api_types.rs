//! Checks the generated TypeScript types of the pages. The script is `web/tests/api-types.mjs`.

use serde_json::json;
use wukong_tests::support::browser;

#[test]
#[ignore = "needs Node.js"]
fn typescript_types_match_openapi_document() {
    browser::run("api-types.mjs", &json!({"server": wukong_tests::server_binary()}));
}
