//! The wire: the part of kvproto that log backup, its restore and the playground use, and the
//! etcd v3 calls that PD's port answers. Same packages, messages, fields, enums and numbers as
//! pingcap/kvproto; `tests/wire_table.rs` compares each with a copy of the wire table.
#![allow(missing_docs, non_camel_case_types, clippy::all)]

macro_rules! package {
    ($module:ident, $name:literal) => {
        pub mod $module {
            include!(concat!(env!("OUT_DIR"), "/", $name, ".rs"));
        }
    };
}

package!(backup, "backup");
package!(cdcpb, "cdcpb");
package!(deadlock, "deadlock");
package!(encryptionpb, "encryptionpb");
package!(errorpb, "errorpb");
package!(etcdserverpb, "etcdserverpb");
package!(import_sstpb, "import_sstpb");
package!(kvrpcpb, "kvrpcpb");
package!(logbackup, "logbackup");
package!(metapb, "metapb");
package!(mvccpb, "mvccpb");
package!(pdpb, "pdpb");
package!(tikvpb, "tikvpb");

macro_rules! raw_calls {
    ($(#[$doc:meta])* $module:ident) => {
        $(#[$doc])*
        #[cfg(feature = "grpc")]
        pub mod $module {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($module), "/tikvpb.rs"));

            /// The compiled `FileDescriptorSet` of these calls.
            pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(
                env!("OUT_DIR"),
                "/",
                stringify!($module),
                "/descriptors.bin"
            ));
        }
    };
}

raw_calls!(
    /// Client and server of the raw calls of `tikvpb.Tikv`, whose messages are in [`kvrpcpb`].
    rawkv
);
raw_calls!(
    /// The same for `RawBatchPut`. A new method in the trait of [`rawkv`] would break its implementers.
    rawbatch
);

/// The compiled `FileDescriptorSet` of all of the above, for tests that parse text-format
/// messages and for the comparison with the wire table.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
