//! Checks that JavaScript can read every integer of a JSON document without losing precision.

use serde_json::Value;

/// JavaScript's `Number.MAX_SAFE_INTEGER`.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// Asserts that every integer above 2^53 in `value` is a field with a sibling that holds the same digits as a string.
/// The sibling of `message_id` is `message_idstr`, and that of any other field has the suffix `_str`. Returns the
/// number of these integers. `location` describes `value` in the panic message.
///
/// # Panics
/// Panics if a sibling is missing or different.
pub fn assert_large_integers_have_strings(location: &str, value: &Value) -> usize {
    let is_large = |value: &Value| {
        let magnitude = value.as_u64().or_else(|| value.as_i64().map(i64::unsigned_abs));
        magnitude.is_some_and(|magnitude| magnitude > SAFE_INTEGER_MAX)
    };
    let check_field = |(name, field): (&String, &Value)| {
        if !is_large(field) {
            return assert_large_integers_have_strings(&format!("{location}.{name}"), field);
        }
        let sibling = if name.ends_with("message_id") { format!("{name}str") } else { format!("{name}_str") };
        assert_eq!(value[&sibling], field.to_string(), "{location}: {name} exceeds 2^53 and needs {sibling}");
        1
    };
    assert!(!is_large(value), "{location}: {value} exceeds 2^53 and must be a string");
    match value {
        Value::Object(fields) => fields.iter().map(check_field).sum(),
        Value::Array(elements) => elements.iter().map(|v| assert_large_integers_have_strings(location, v)).sum(),
        _ => 0,
    }
}
