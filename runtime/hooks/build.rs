//! Generates the gRPC client for webhooks and the messages of plugins from the `.proto` files, without `protoc`.

const DIR: &str = "../../proto/protobuf";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let paths = ["plugin.proto", "webhook.proto"].map(|name| format!("{DIR}/{name}"));
    paths.iter().for_each(|path| println!("cargo::rerun-if-changed={path}"));
    let mut builder = tonic_prost_build::configure().build_server(false).build_transport(false);
    // These messages are stored as JSON in the file `PLUGINS`, so renaming a field or adding one changes that format.
    for stored in ["PluginInfo", "ConfigTemplate", "Field"] {
        let derive = "#[derive(serde::Serialize, serde::Deserialize)]";
        builder = builder.message_attribute(format!(".pluginproto.{stored}"), derive);
    }
    Ok(builder.bytes(".").btree_map(".").compile_fds(protox::compile(paths, [DIR])?)?)
}
