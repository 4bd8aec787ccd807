//! Examples of the JSON structs that have a `#[serde(flatten)]` field. Serde does not list the fields of such a struct,
//! so the sampler cannot build it.

use serde_json::Value;

const PROCESS_INFO: &str = r#"{
    "tcp_addr": "a", "ws_addr": "b", "wss_addr": "c", "intranet_tcp_addr": "d", "api_addr": "e", "version": "f",
    "uptime": "g", "connections": 1, "clock": {"state": "trusted", "offset_ms": -2, "jump_ms": 3}, "error": "h",
    "impairment": "i", "settings": {"revision": 4, "transitional_keys": ["j"], "supported_level": 5}
}"#;

const PLUGIN_FILE: &str =
    r#"{"name": "a", "running": true, "last_error": "b", "starts": 1, "output": [{"at_ms": 2, "text": "c"}]}"#;

const TIMELINE_ROW: &str = r#"{
    "step": "a", "at_ms": 1, "at_us": 2, "since_send_us": 3, "node_id": 4, "shard": 5, "message_idstr": "b",
    "client_msg_no": "c", "uid": "d"
}"#;

const VARZ: &str = r#"{
    "server_id": "a", "server_name": "b", "version": "c", "commit": "d", "connections": 1, "user_handler_count": 2,
    "user_handler_conn_count": 3, "uptime": "e", "goroutine": 4, "mem": 5, "cpu": 0.5, "in_msgs": 6, "out_msgs": 7,
    "in_bytes": 8, "out_bytes": 9, "slow_clients": 10, "tcp_addr": "f", "ws_addr": "g", "wss_addr": "h",
    "manager_addr": "i", "manager_on": 1, "manager_uid": "j", "manager_token_on": 0, "retry_queue": 11, "api_url": "k",
    "conversation_cache_count": 12, "commit_date": "l", "tree_state": "m", "conns": []
}"#;

/// Returns the example of the type with this full name, or `None` if it has none.
pub fn example(type_name: &str) -> Option<Value> {
    let json = match type_name.rsplit("::").next()? {
        "PluginFile" => PLUGIN_FILE,
        "ProcessInfo" => PROCESS_INFO,
        "TimelineRow" => TIMELINE_ROW,
        "Varz" => VARZ,
        _ => return None,
    };
    Some(serde_json::from_str(json).unwrap())
}
