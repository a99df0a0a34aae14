//! The safepoints of tasks, and the diagnosis of a GC safepoint in the future.

pub use pitr_capture::gc_holds::*;
use pitr_format::Ts;
use pitr_notation::time;

/// What to say where GC is ahead of PD's time. Only a client that moves it by its own clock can have done that.
pub fn note_of_future(now: Ts, safe_point: Ts) -> Option<String> {
    (safe_point > now).then(|| {
        format!(
            "the GC safepoint is in the future, at {}, and PD's time is {}: a client with a wrong clock advanced it, \
             as JuiceFS 1.4.1 and older can. TiKV deletes old versions immediately, so changes cannot be read again \
             after a restart, no log can start, and no snapshot can be taken. Correct that clock, and wait until {}",
            time::line(safe_point),
            time::line(now),
            time::show(safe_point).local,
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gc_ahead_of_pds_time_is_told_with_the_end_of_the_wait() {
        let (now, later) = (
            Ts::compose(1_795_313_719_643, 0),
            Ts::compose(1_795_317_319_643, 0),
        );
        assert_eq!(note_of_future(now, now), None);
        let note = note_of_future(now, later).unwrap();
        let until = format!("wait until {}", time::show(later).local);
        assert!(note.contains(&until), "{note}");
    }
}
