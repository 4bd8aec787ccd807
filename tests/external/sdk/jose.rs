//! Logs in with the tokens, PEM files and JWKS of the npm package `jose`.

use crate::programs::locate;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use wukong_tests::support::hooks::receiver::Reply;
use wukong_tests::support::hooks::{World, text};
use wukong_tests::support::jwt::{FLAG, SECRET, assert_rejected, log_in};
use wukong_tests::support::{TempDir, run_in_parallel, wait_until};

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn every_algorithm_works_with_pem_files_and_with_a_jwks() {
    let script = Path::new(&locate("clients.sh", &["--locate", "js"])).with_file_name("jose.mjs");
    let output = Command::new("node").arg(script).arg(SECRET).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let issued: Value = serde_json::from_slice(&output.stdout).unwrap();
    let tokens: Vec<&str> = issued["tokens"].as_array().unwrap().iter().map(text).collect();
    assert_eq!(tokens.len(), 12);
    let dir = TempDir::new();
    let pem = dir.path().join("keys.pem");
    std::fs::write(&pem, text(&issued["pem"])).unwrap();

    run_in_parallel([format!("public-key={}", pem.display()), "jwks-url=http://ADDR/jwks".to_owned()], |source| {
        let w = World::new(&format!("{FLAG} --login-jwt-audience=chat --login-jwt-{source}"));
        let jwks = issued["jwks"].to_string();
        w.respond_with(move |_| Reply::Success(jwks.clone()));
        wait_until("the public keys", || log_in(&w.server, "ann", tokens[11]).is_ok());
        for token in &tokens {
            log_in(&w.server, "ann", token).unwrap_or_else(|error| panic!("{source}, {token}: {error}"));
            // This puts three spaces before the claims, which leaves their meaning unchanged.
            assert_rejected(&w.server, "ann", &token.replacen('.', ".ICAg", 1), "jwt_signature");
        }
    });
}
