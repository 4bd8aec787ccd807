//! The messages of the plugin protocol, which `build.rs` generates from `proto/protobuf/plugin.proto`.

use wukong_api::store::Record;

include!(concat!(env!("OUT_DIR"), "/pluginproto.rs"));

impl PluginInfo {
    /// Returns `true` if the plugin implements the hook `method`.
    #[must_use]
    pub fn has_method(&self, method: &str) -> bool {
        self.methods.iter().any(|name| name == method)
    }

    /// Returns the configuration fields that the plugin declares.
    #[must_use]
    pub fn fields(&self) -> &[Field] {
        self.config_template.as_ref().map_or(&[], |template| &template.fields)
    }
}

/// Returns `false` for a message that only some members of a group (its audience) may see. The protocol has no field
/// for the audience, so a plugin could unknowingly quote the message to the whole group or make it searchable by all
/// members.
pub fn is_visible_to_plugins(record: &Record) -> bool {
    record.audience().is_empty()
}

impl Message {
    /// Converts a stored message. Returns `None` if the message is hidden from plugins.
    pub fn from_record(channel_id: &str, channel_type: u8, record: &Record) -> Option<Self> {
        is_visible_to_plugins(record).then(|| Self {
            message_id: record.message_id,
            message_seq: record.seq,
            client_msg_no: record.client_msg_no.to_string(),
            stream_no: record.stream_no.to_string(),
            timestamp: u32::try_from(record.timestamp_ms / 1_000).unwrap_or(u32::MAX),
            from: record.from_uid.to_string(),
            channel_id: channel_id.to_owned(),
            channel_type: channel_type.into(),
            topic: record.topic.to_string(),
            payload: record.payload.clone(),
        })
    }
}
