//! Tests the parsing of message IDs.

use super::tests::parse;
use super::*;

const ID: i64 = 1_783_445_566_778_899_457;

fn id_of(body: &str) -> Result<i64, HttpError> {
    Ok(parse::<MessageIdParam>(body)?.get()?)
}

fn ids_of(body: &str) -> Result<Vec<i64>, HttpError> {
    Ok(parse::<MessageIdsParam>(body)?.get()?)
}

#[test]
fn id_is_accepted_as_number_or_string_and_string_field_wins() {
    for body in [
        r#"{"message_id": 1783445566778899457 }"#,
        r#"{"message_id":"1783445566778899457"}"#,
        r#"{"message_id":1783445566778899500,"message_idstr":"1783445566778899457"}"#,
        r#"{"message_id":1.7834455667788995e18,"message_idstr":"1783445566778899457"}"#,
        r#"{"message_id":1783445566778899457,"message_idstr":""}"#,
    ] {
        assert_eq!(id_of(body), Ok(ID), "{body}");
    }
    assert_eq!(id_of(r#"{"message_id":null}"#), Ok(0));
    assert_eq!(ids_of(r#"{"message_ids":[ 5 ,"1783445566778899457"],"message_idstrs":[]}"#), Ok(vec![5, ID]));
    assert_eq!(ids_of(r#"{"message_ids":[5],"message_idstrs":["1783445566778899457"]}"#), Ok(vec![ID]));
    let query = query_as_json(&"/x?message_id=5&message_idstr=1783445566778899457".parse().unwrap()).unwrap();
    let params = RequestFields::new(&query, Source::Query).unwrap().read::<MessageIdParam>();
    assert_eq!(params.unwrap().get(), Ok(ID));
}

#[test]
fn inexact_id_is_rejected() {
    for value in ["1.2e18", "123.0", "1e3", "9223372036854775808", "true", "[1]", r#""1.2e18""#, r#"" 1""#, r#""+1""#] {
        assert!(id_of(&format!(r#"{{"message_id":{value}}}"#)).is_err(), "{value}");
        assert!(ids_of(&format!(r#"{{"message_ids":[{value}]}}"#)).is_err(), "{value}");
    }
    assert!(id_of(r#"{"message_id":1.2e18}"#).unwrap_err().msg.contains("1.2e18"));
    assert!(ids_of(r#"{"message_ids":[null]}"#).is_err() && ids_of(r#"{"message_ids":[""]}"#).is_err());
    assert!(ids_of(&serde_json::json!({"message_ids": vec![1; FIND_MESSAGES_MAX + 1]}).to_string()).is_err());
}
