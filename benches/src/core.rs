//! One core for everything that is compared.
//!
//! A limit runs on one thread, a path on several. On a machine whose processors are threads of one
//! core, a path on two of them takes half as much CPU time again for the same work, and the ratio would
//! tell of the machine. So the measured process keeps to one processor, and the sender of a
//! change stream to the others.

use std::sync::LazyLock;

use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

use crate::Result;

/// The processors that this process was given, before [`keep_to`] narrowed them.
static GIVEN: LazyLock<rustix::io::Result<CpuSet>> =
    LazyLock::new(|| sched_getaffinity(None::<Pid>));

/// Lets this thread, and the threads and processes that it starts, use the first `count` processors; all if there are fewer.
pub fn keep_to(count: usize) -> Result<()> {
    let (given, mut few) = ((*GIVEN)?, CpuSet::new());
    let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| given.is_set(*cpu));
    cpus.take(count).for_each(|cpu| few.set(cpu));
    Ok(sched_setaffinity(None::<Pid>, &few)?)
}

/// Leaves the processor that the measuring process keeps to; without another one it is shared.
pub fn leave() -> Result<()> {
    let (taken, mut others) = (sched_getaffinity(None::<Pid>)?, CpuSet::new());
    let free = (0..CpuSet::MAX_CPU).filter(|cpu| !taken.is_set(*cpu));
    free.for_each(|cpu| others.set(cpu));
    // Refused if none of these exists.
    let _ = sched_setaffinity(None::<Pid>, &others);
    Ok(())
}
