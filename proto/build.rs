//! Compiles the `.proto` files with protox, so that no `protoc` needs to be installed.

use std::path::PathBuf;

use prost::Message;

const FILES: &[&str] = &[
    "quorate/v1/common.proto",
    "quorate/v1/log.proto",
    "quorate/v1/directory.proto",
    "quorate/v1/replica.proto",
    "quorate/v1/groups.proto",
    "quorate/v1/offsets.proto",
    "quorate/v1/security.proto",
    "quorate/internal/v1/access.proto",
    "quorate/internal/v1/groups.proto",
    "quorate/internal/v1/offsets.proto",
    "quorate/internal/v1/peer.proto",
    "quorate/internal/v1/session.proto",
    "quorate/internal/v1/state.proto",
    "quorate/internal/v1/tiering.proto",
];

/// Messages that hold a secret. `src/access/wire.rs` gives them a `Debug` that omits it.
const SECRETS: [&str; 3] =
    [".quorate.v1.CreateUserRequest", ".quorate.v1.SetPasswordRequest", ".quorate.internal.v1.ScramVerifier"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // For server reflection.
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    // Permits are rare, and boxing them keeps envelopes small: a node with 1 000 partitions sends 10 000 per second.
    let configured = tonic_prost_build::configure().bytes(".").boxed(".quorate.internal.v1.Envelope.permit");
    configured.skip_debug(SECRETS).build_client(grpc).build_server(grpc).compile_fds(descriptors)?;
    Ok(())
}
