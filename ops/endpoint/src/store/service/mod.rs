//! `tikvpb.Tikv`: the gRPC transport for any store that implements [`Commands`], and the commands of a view.

mod batch;
mod past;
mod server;

pub use past::{Held, Past, PastService};
pub use server::{AllServers, Commands};
