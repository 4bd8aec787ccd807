//! Generates the messages of the protocol between nodes from the `.proto` files, without `protoc`.

use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let paths = ["protobuf/handshake.proto", "protobuf/peer.proto"];
    paths.iter().for_each(|path| println!("cargo::rerun-if-changed={path}"));
    let mut files = protox::compile(paths, ["protobuf"])?;

    // prost wraps every message field of proto3 in an `Option`. Keep that only for fields that are declared `optional`,
    // which belong to an implicit oneof.
    for field in files.file.iter_mut().flat_map(|file| &mut file.message_type).flat_map(|message| &mut message.field) {
        if field.r#type() == Type::Message && field.label() == Label::Optional && field.oneof_index.is_none() {
            field.set_label(Label::Required);
        }
    }

    let mut config = prost_build::Config::new();
    // The `...List` messages are not generated. `peer/message.rs` defines them as lists with a length limit.
    let names = files.file.iter().flat_map(|file| &file.message_type).map(|message| message.name());
    for list in names.filter(|name| name.ends_with("List")) {
        config.extern_path(format!(".wukong.peer.{list}"), format!("crate::peer::message::{list}"));
    }
    Ok(config.bytes(["."]).compile_fds(files)?)
}
