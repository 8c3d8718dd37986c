//! Compiles the `.proto` files with protox, so that no `protoc` needs to be installed.

use std::path::PathBuf;

use prost::Message;

const FILES: [&str; 11] = [
    "quorate/v1/common.proto",
    "quorate/v1/log.proto",
    "quorate/v1/directory.proto",
    "quorate/v1/replica.proto",
    "quorate/v1/groups.proto",
    "quorate/v1/offsets.proto",
    "quorate/internal/v1/groups.proto",
    "quorate/internal/v1/offsets.proto",
    "quorate/internal/v1/peer.proto",
    "quorate/internal/v1/session.proto",
    "quorate/internal/v1/state.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // For server reflection.
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    // Permits are rare, and boxing them keeps envelopes small: a node with 1 000 partitions sends 10 000 per second.
    let configured = tonic_prost_build::configure().bytes(".").boxed(".quorate.internal.v1.Envelope.permit");
    configured.build_client(grpc).build_server(grpc).compile_fds(descriptors)?;
    Ok(())
}
