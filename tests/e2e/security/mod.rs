//! Tests that the HTTP API is safe by default against web pages and untrusted clients. The tests run a real server and
//! send harmless input from the local host only.

mod audit_log;
mod cross_origin;
mod http_limits;
mod tokens;

#[test]
fn configuration_file_of_upstream_v3_is_not_ignored() {
    let dir = wukong_tests::support::TempDir::new();
    let mut command = std::process::Command::new(wukong_tests::server_binary());
    command.arg("config").current_dir(dir.path());
    std::fs::write(dir.path().join("wukongim.toml"), "[gateway]\ntoken_auth_on = true\n").unwrap();
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("Translate its settings to wukongim.yaml"), "{output:?}");
    std::fs::write(dir.path().join("wukongim.yaml"), "tokenAuthOn: true\n").unwrap();
    assert!(command.output().unwrap().status.success());
}
