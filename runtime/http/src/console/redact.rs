//! Hides text that can repeat a message from accounts that may not read messages.

use serde_json::Value;

/// The text that replaces the details of an error for an account that may not read messages.
const HIDDEN_DETAILS: &str = "(the details require the permission messages:r)";

/// Removes the text that a backend or a plugin wrote from an API response: the output of plugins, and the part of each
/// error after its first colon.
pub fn redact_receiver_text(response: &mut Value) {
    match response {
        Value::Array(items) => items.iter_mut().for_each(redact_receiver_text),
        Value::Object(fields) => {
            for (name, value) in fields {
                match (name.as_str(), value) {
                    ("output", Value::Array(lines)) => lines.clear(),
                    ("error" | "last_error", Value::String(text)) => {
                        if let Some(colon) = text.find(": ") {
                            text.replace_range(colon + 1.., &format!(" {HIDDEN_DETAILS}"));
                        }
                    }
                    // The console sends a plugin's configuration back when the operator saves it.
                    ("config", _) => {}
                    (_, value) => redact_receiver_text(value),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_removes_plugin_output_and_error_details() {
        let config = serde_json::json!({"error": "a: b"});
        let mut files = serde_json::json!([{"output": [{"text": "hi"}], "last_error": "exit: hi", "config": config}]);
        redact_receiver_text(&mut files);
        let last_error = format!("exit: {HIDDEN_DETAILS}");
        assert_eq!(files, serde_json::json!([{"output": [], "last_error": last_error, "config": config}]));
    }
}
