//! What the verbs promise: exit codes, messages, and the whole way from a store to an archive and
//! back, against the playground.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

/// That of the binary, for the server that runs inside of this one.
#[global_allocator]
static ALLOCATOR: pitr_allocator::Jemalloc = pitr_allocator::Jemalloc;

#[path = "it/agreement/mod.rs"]
mod agreement;
#[path = "it/alarms.rs"]
mod alarms;
#[path = "it/archive_verbs.rs"]
mod archive_verbs;
#[path = "it/archives.rs"]
mod archives;
#[path = "it/beside.rs"]
mod beside;
#[path = "it/broken_archives.rs"]
mod broken_archives;
#[path = "it/bucket.rs"]
mod bucket;
#[path = "it/builtin.rs"]
mod builtin;
#[path = "it/checks.rs"]
mod checks;
#[path = "it/command.rs"]
mod command;
#[path = "it/coordination.rs"]
mod coordination;
#[path = "it/derived_snapshots.rs"]
mod derived_snapshots;
#[path = "it/embedded_log.rs"]
mod embedded_log;
#[path = "it/embedded_stores.rs"]
mod embedded_stores;
#[path = "it/encryption.rs"]
mod encryption;
#[path = "it/faults/mod.rs"]
mod faults;
#[path = "it/fence.rs"]
mod fence;
#[path = "it/fetched_snapshots.rs"]
mod fetched_snapshots;
#[path = "it/first_use.rs"]
mod first_use;
#[path = "it/foreign_restores.rs"]
mod foreign_restores;
#[path = "it/found_losses.rs"]
mod found_losses;
#[path = "it/fronts.rs"]
mod fronts;
#[path = "it/gaps.rs"]
mod gaps;
#[path = "it/gc.rs"]
mod gc;
#[path = "it/histories.rs"]
mod histories;
#[path = "it/interrupted_upkeep.rs"]
mod interrupted_upkeep;
#[path = "it/juicefs.rs"]
mod juicefs;
#[path = "it/kms.rs"]
mod kms;
#[path = "it/lineage.rs"]
mod lineage;
#[path = "it/locks.rs"]
mod locks;
#[path = "it/memory/mod.rs"]
mod memory;
#[path = "it/misuse.rs"]
mod misuse;
#[path = "it/modelled.rs"]
mod modelled;
#[path = "it/moving_regions.rs"]
mod moving_regions;
#[path = "it/new_credentials.rs"]
mod new_credentials;
#[path = "it/one_command.rs"]
mod one_command;
#[path = "it/other_tools.rs"]
mod other_tools;
#[path = "it/outputs.rs"]
mod outputs;
#[path = "it/over_http.rs"]
mod over_http;
#[path = "it/parsing.rs"]
mod parsing;
#[path = "it/past_queries.rs"]
mod past_queries;
#[path = "it/pasting.rs"]
mod pasting;
#[path = "it/pauses.rs"]
mod pauses;
#[path = "../../tests/interop/launchers/pd_servers.rs"]
mod pd_servers;
#[path = "it/phantoms.rs"]
mod phantoms;
#[path = "../../tests/harness/ports.rs"]
mod ports;
#[path = "it/r_keys.rs"]
mod r_keys;
#[path = "it/raw_keys.rs"]
mod raw_keys;
#[path = "it/reader_hazards.rs"]
mod reader_hazards;
#[path = "it/real_pd/mod.rs"]
mod real_pd;
#[path = "it/recorder.rs"]
mod recorder;
#[path = "it/recovery.rs"]
mod recovery;
#[path = "it/recovery_window.rs"]
mod recovery_window;
#[path = "it/refusals.rs"]
mod refusals;
#[path = "it/restore_identity.rs"]
mod restore_identity;
#[path = "it/restored_volumes.rs"]
mod restored_volumes;
#[path = "it/restores.rs"]
mod restores;
#[path = "it/resumed_restores.rs"]
mod resumed_restores;
#[path = "it/retained_buckets.rs"]
mod retained_buckets;
#[path = "it/retention.rs"]
mod retention;
#[path = "it/rounds/mod.rs"]
mod rounds;
#[path = "it/seats.rs"]
mod seats;
#[path = "it/second_copies.rs"]
mod second_copies;
#[path = "it/serve_refusals.rs"]
mod serve_refusals;
#[path = "it/servers.rs"]
mod servers;
#[path = "it/shared_snapshots.rs"]
mod shared_snapshots;
#[path = "it/signals.rs"]
mod signals;
#[path = "it/sizes.rs"]
mod sizes;
#[path = "it/snapshots.rs"]
mod snapshots;
#[path = "it/sorted_logs.rs"]
mod sorted_logs;
#[path = "it/speed_test.rs"]
mod speed_test;
#[path = "it/spread_restores.rs"]
mod spread_restores;
#[path = "it/staging.rs"]
mod staging;
#[path = "it/stalled_restores.rs"]
mod stalled_restores;
#[path = "it/standby.rs"]
mod standby;
#[path = "it/starts.rs"]
mod starts;
#[path = "it/status.rs"]
mod status;
#[path = "it/stores.rs"]
mod stores;
#[path = "it/summaries.rs"]
mod summaries;
#[path = "it/surfaces.rs"]
mod surfaces;
#[path = "it/system.rs"]
mod system;
#[path = "it/tasks.rs"]
mod tasks;
#[path = "it/tidb.rs"]
mod tidb;
#[path = "it/tikv_versions.rs"]
mod tikv_versions;
#[path = "it/timeline.rs"]
mod timeline;
#[path = "it/times.rs"]
mod times;
#[path = "it/tls.rs"]
mod tls;
#[path = "it/troubles.rs"]
mod troubles;
#[path = "it/truncations.rs"]
mod truncations;
#[path = "it/unlogged_changes.rs"]
mod unlogged_changes;
#[path = "it/unmounted.rs"]
mod unmounted;
#[path = "it/unread_log.rs"]
mod unread_log;
#[path = "it/unsafe_keys.rs"]
mod unsafe_keys;
#[path = "it/verifications.rs"]
mod verifications;
#[path = "it/views.rs"]
mod views;
#[path = "it/whole_way.rs"]
mod whole_way;
#[path = "it/without_cluster.rs"]
mod without_cluster;
#[path = "it/writes.rs"]
mod writes;
