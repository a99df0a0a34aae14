//! Compiles the `.proto` files with protox, so that no `protoc` has to be installed.
use std::path::{Path, PathBuf};

use prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut files: Vec<PathBuf> = std::fs::read_dir("proto")?
        .map(|entry| entry.map(|e| e.path()))
        .collect::<Result<_, _>>()?;
    files.sort();
    println!("cargo:rerun-if-changed=proto");
    let set = protox::compile(&files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), set.encode_to_vec())?;
    generator().bytes(["."]).compile_fds(set)?;
    raw(&out, "rawkv")?;
    raw(&out, "rawbatch")
}

/// The raw calls have a client and a server trait of their own, so that who implements the server of the
/// others need not know them.
fn raw(out: &Path, name: &str) -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto_raw");
    let set = protox::compile([format!("{name}.proto")], ["proto_raw", "proto"])?;
    let out = out.join(name);
    std::fs::create_dir_all(&out)?;
    std::fs::write(out.join("descriptors.bin"), set.encode_to_vec())?;
    generator()
        .extern_path(".kvrpcpb", "crate::kvrpcpb")
        .out_dir(out)
        .compile_fds(set)?;
    Ok(())
}

fn generator() -> prost_build::Config {
    #[cfg_attr(not(feature = "grpc"), allow(unused_mut))]
    let mut config = prost_build::Config::new();
    #[cfg(feature = "grpc")]
    config.service_generator(tonic_prost_build::configure().service_generator());
    config
}
