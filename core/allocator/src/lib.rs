//! The allocator of the daemon with its settings, for every binary and every way of building it. Memory that is
//! freed goes back to the system within seconds: the arenas of glibc keep it, and then the size of the process
//! says nothing of the memory budget.

pub use tikv_jemallocator::Jemalloc;

/// What jemalloc reads before `main`: the number of arenas is fixed from then on. Each keeps freed pages of its own
/// for a while; with four per core, the default, the peak of a scan was 20 MiB higher. Rows are allocated many at a
/// time, so two are no bottleneck.
///
/// Freed pages go back after 200 ms: rows come and go at hundreds of megabytes a second, and what waits counts for the size of the
/// process. So do pages that the system may take when it needs them ("muzzy"), which therefore go back at once.
#[unsafe(export_name = "_rjem_malloc_conf")]
pub static SETTINGS: &[u8; 46] = b"narenas:2,dirty_decay_ms:200,muzzy_decay_ms:0\0";

/// Lets a thread of the allocator give freed pages back also when the process is idle. A refusal changes nothing but the size of
/// the process.
pub fn return_memory_soon() {
    let _ = tikv_jemalloc_ctl::background_thread::write(true);
}

/// The bytes that the calling thread has allocated since it began.
pub fn allocated_by_thread() -> tikv_jemalloc_ctl::Result<u64> {
    let counter = tikv_jemalloc_ctl::thread::allocatedp::read()?;
    // SAFETY: the counter belongs to this thread, which is running.
    Ok(unsafe { counter.get() })
}
