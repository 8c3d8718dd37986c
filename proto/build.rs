//! Compiles the `.proto` files with protox, so that no `protoc` needs to be installed.

use std::fmt::Write;
use std::path::PathBuf;

use prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorProto;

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

/// The enums that the SDK may show to applications, besides those of `directory.proto`. See `src/enums.rs`.
const OWN_ENUMS: [&str; 6] = ["Reason", "Partitioner", "GroupState", "RecordState", "TraceEventKind", "AuthMethod"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // For server reflection.
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    // Permits are rare, and boxing them keeps envelopes small: a node with 1 000 partitions sends 10 000 per second.
    let mut configured = tonic_prost_build::configure().bytes(".").boxed(".quorate.internal.v1.Envelope.permit");
    let mut enums = String::new();
    for file in descriptors.file.iter().filter(|file| file.package() == "quorate.v1") {
        for (index, name) in file.enum_type.iter().map(|found| found.name()).enumerate() {
            if OWN_ENUMS.contains(&name) || file.name().ends_with("directory.proto") {
                write_enum(&mut enums, file, index)?;
                configured = configured.extern_path(format!(".quorate.v1.{name}"), format!("crate::enums::{name}"));
            }
        }
    }
    std::fs::write(out.join("enums.rs"), enums)?;
    configured.skip_debug(SECRETS).build_client(grpc).build_server(grpc).compile_fds(descriptors)?;
    Ok(())
}

/// Writes one enum of a file as a call of the macro `wire_enum`.
fn write_enum(out: &mut String, file: &FileDescriptorProto, index: usize) -> std::fmt::Result {
    // A location's path consists of field numbers of `descriptor.proto`, each followed by an index.
    let comment = |path: &[i32]| {
        let mut locations = file.source_code_info.iter().flat_map(|info| &info.location);
        locations.find(|location| location.path == path).map_or("", |location| location.leading_comments())
    };
    let name = file.enum_type[index].name();
    let words = name.chars().flat_map(|letter| letter.is_uppercase().then_some('_').into_iter().chain([letter]));
    let prefix = words.skip(1).collect::<String>().to_uppercase() + "_";
    writeln!(out, "wire_enum! {{ {:?} {name}", comment(&[5, index as i32]))?;
    for (position, value) in (0..).zip(&file.enum_type[index].value) {
        let mut doc = comment(&[5, index as i32, 2, position]);
        let word = match value.name().strip_prefix(&prefix) {
            Some("UNSPECIFIED") => {
                doc = "The server did not know, or sent a value that this version does not know.";
                "unknown".to_owned()
            }
            Some(rest) => rest.to_lowercase(),
            None => value.name().to_owned(),
        };
        let variant: String =
            word.split('_').map(|part| part[..1].to_uppercase() + &part[1..].to_lowercase()).collect();
        writeln!(out, "    {doc:?} {variant} = {} {word:?},", value.number())?;
    }
    writeln!(out, "}}")
}
