//! Plugins and their bots (http-api 13).

use crate::input::{AnyJson, Required};
use crate::node::NodeParam;
use crate::operation::operations;
use crate::response::{OtherResponse, Untyped};
use crate::{Array, Status, is_zero};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

operations! {
    /// Lists the plugins of a node that have started and have not been uninstalled.
    ListPlugins: Get "/plugins" (PluginsQuery) -> Array<Plugin> {
        access: BackendOnly,
        example: "type=ai",
    }

    /// Lists the files that a node tried to run as plugins, with the last 100 lines of output of each.
    ListPluginFiles: Get "/plugin/files" (NodeParam) -> Array<PluginFile> {
        access: BackendOnly,
    }

    /// Forwards a request with any HTTP method to a plugin, and returns the plugin's response.
    ///
    /// `path` is the plugin number followed by the plugin's own path, such as `wk.plugin.example/hello`. HTTP 400 with
    /// `status` 404 in the body: the plugin is not running. HTTP 500: the plugin did not respond within 5 seconds.
    CallPlugin: Any "/plugins/{path}" (()) -> Untyped {
        access: BackendOnly,
        format: Unparsed,
        path_parameter: String,
        other_responses: &[OtherResponse {
            status: None,
            description: Some("The plugin's response"),
            media_type: Some("*/*"),
            schema: None,
        }],
    }

    /// Replaces the configuration of the plugin with the number `plugin`.
    ConfigurePlugin: Post "/pluginconfig/{plugin}" (ConfigurePluginRequest) -> Status {
        access: BackendOnly,
        path_parameter: String,
        example: r#"{"node_id":1001,"config":{"word":"darn"}}"#,
    }

    /// Lists the bots (users who are bound to a plugin), newest first.
    ListPluginBindings: Get "/plugin/bind" (BindingsQuery) -> Array<PluginBinding> {
        access: BackendOnly,
        example: "plugin_no=wk.plugin.example&uid=helper",
    }

    /// Binds a user to a plugin. The user becomes a bot, and the plugin receives the messages sent to the user.
    BindPlugin: Post "/plugin/bind" (BindRequest) -> Status {
        access: BackendOnly,
        example: r#"{"plugin_no":"wk.plugin.example","uid":"helper"}"#,
    }

    /// Binds a user to a plugin. An alias of `POST /plugin/bind`.
    UpdatePluginNo: Post "/user/update_plugin_no" (BindRequest) -> Status {
        access: BackendOnly,
        example: r#"{"plugin_no":"wk.plugin.example","uid":"helper"}"#,
    }

    /// Unbinds a user from a plugin. The plugin no longer receives the messages sent to the user.
    UnbindPlugin: Post "/plugin/unbind" (BindRequest) -> Status {
        access: BackendOnly,
        example: r#"{"plugin_no":"wk.plugin.example","uid":"helper"}"#,
    }

    /// Stops a plugin, and deletes its file and configuration.
    UninstallPlugin: Post "/plugin/uninstall" (UninstallRequest) -> Status {
        access: BackendOnly,
        example: r#"{"plugin_no":"wk.plugin.example"}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PluginsQuery {
    /// The ID of the node. By default, the node that receives the request.
    pub node_id: u64,
    /// `ai`: return only plugins that implement the `Receive` hook.
    pub r#type: String,
}

/// An installed plugin. Fields that are empty or 0, except `status`, are omitted, as in upstream WuKongIM.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Plugin {
    pub node_id: u64,
    /// The plugin number (the plugin's ID), such as `wk.plugin.example`.
    pub no: String,
    /// The name of the plugin's file.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub config_template: Option<ConfigTemplate>,
    /// The configuration values. Secrets are shown as `******`.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub config: Map<String, Value>,
    pub created_at: String,
    pub updated_at: String,
    /// 0: running, but not confirmed by all slot leaders. 1: running. 3: not connected.
    pub status: u8,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub version: String,
    /// The hooks that the plugin implements.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub methods: Vec<String>,
    /// The plugin with the highest priority is called first.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: i32,
    /// 1 if the plugin can serve bots.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub is_ai: u8,
    /// The reason why the plugin's process last exited.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_error: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConfigurePluginRequest {
    /// The ID of any node. It is only validated, because the configuration applies to all nodes.
    #[schema(minimum = 1)]
    pub node_id: u64,
    /// The values by field name. The value `******` leaves a secret unchanged.
    #[schema(required, value_type = Option<BTreeMap<String, Value>>)]
    pub config: AnyJson,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BindingsQuery {
    /// Return only the bots of this plugin.
    pub plugin_no: String,
    /// Return only the bot with this uid.
    pub uid: String,
    /// The ID of any node. It is only validated, because all nodes share the same bindings.
    pub node_id: u64,
}

/// The binding of a bot to a plugin. Both times are that of its creation, in Unix nanoseconds.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct PluginBinding {
    pub plugin_no: String,
    pub uid: String,
    pub created_at: u64,
    pub updated_at: u64,
    pub created_at_str: String,
    pub updated_at_str: String,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BindRequest {
    /// The plugin number (the plugin's ID), such as `wk.plugin.example`.
    pub plugin_no: Required,
    /// The uid of the bot.
    pub uid: Required,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UninstallRequest {
    /// The plugin number (the plugin's ID), such as `wk.plugin.example`.
    pub plugin_no: Required,
    /// The ID of the node from which the plugin is uninstalled. By default, the node that receives the request.
    pub node_id: u64,
}

/// The status of a file in the plugin directory, as returned by `GET /plugin/files`. Files whose process never reported
/// a plugin number are included.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct PluginFile {
    pub name: String,
    pub running: bool,
    pub last_error: String,
    #[serde(flatten)]
    pub process_log: ProcessLog,
}

/// The number of times that one plugin file was started, and the most recent output of its processes.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProcessLog {
    pub starts: u64,
    pub output: Vec<OutputLine>,
}

/// One line of plugin output.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct OutputLine {
    pub at_ms: u64,
    pub text: String,
}

/// The configuration fields that a plugin declares.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConfigTemplate {
    /// One entry per setting.
    pub fields: Vec<ConfigField>,
}

/// One configuration field.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConfigField {
    /// The key in the JSON configuration.
    pub name: String,
    /// `string`, `number`, `bool` or `secret`.
    pub r#type: String,
    /// The name that the console shows.
    pub label: String,
}
