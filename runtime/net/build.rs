//! Generates the client and the server of the peer service from its `.proto` file, without `protoc`.

const DIR: &str = "../../proto/protobuf";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = format!("{DIR}/peer_service.proto");
    println!("cargo::rerun-if-changed={path}");
    Ok(tonic_prost_build::configure().build_transport(false).bytes(".").compile_fds(protox::compile([path], [DIR])?)?)
}
