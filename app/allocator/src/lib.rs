//! The allocator of the daemon with its settings, for every binary and every way of building it. Memory that is
//! freed goes back to the system within seconds: the arenas of glibc keep it, and then the size of the process
//! says nothing of the memory budget.

use tikv_jemalloc_ctl::{Access as _, AsName as _};
pub use tikv_jemallocator::Jemalloc;

/// What jemalloc reads before `main`: the number of arenas is fixed from then on. Each keeps freed pages of its own
/// for a while; with four per core, the default, the peak of a scan was 20 MiB higher. Rows are allocated many at a
/// time, so two are no bottleneck.
#[unsafe(export_name = "_rjem_malloc_conf")]
pub static SETTINGS: &[u8; 10] = b"narenas:2\0";

/// Milliseconds after which freed pages go back: rows come and go at hundreds of megabytes a second,
/// and what waits here counts for the size of the process.
const DECAY_MS: isize = 200;

/// Lets a thread of the allocator give freed pages back soon instead of after ten seconds, also when
/// the process is idle. A refusal changes nothing but the size of the process.
pub fn return_memory_soon() {
    let _ = tikv_jemalloc_ctl::background_thread::write(true);
    for (decay, ms) in [
        (&b"arena.0.dirty_decay_ms\0"[..], DECAY_MS),
        (b"arenas.dirty_decay_ms\0", DECAY_MS),
        // At once: pages that the system may take when it needs them still count for the process.
        (b"arena.0.muzzy_decay_ms\0", 0),
        (b"arenas.muzzy_decay_ms\0", 0),
    ] {
        let _ = decay.name().write(ms);
    }
}
