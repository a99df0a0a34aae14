//! Everything that this process writes to stderr.
//!
//! A log shipper or a pager may stop reading without closing the pipe. Then every write blocks, and so does whatever logs:
//! capture, the admin page, even the shutdown at a signal. So the log has a queue and a thread of its own. Lines that find no
//! room in the queue are dropped and counted, and the log reports their number once it is read again. Messages of commands are
//! written directly, with a timeout.

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};

/// Lines of the log that wait for the reader: some megabytes at most.
const QUEUED_LINES: usize = 8192;
/// How long the queue may take to be written at the end of the process, and before a message.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a message may wait for a reader that is no terminal. People stop terminals to read them.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// A pipe that is ready takes so many bytes at once.
const ATOMIC_WRITE: usize = 4096;

static LOG: OnceLock<LossyLog> = OnceLock::new();

/// Opens the log; each event is one write to a [`LogLine`].
pub fn open_log() {
    LOG.get_or_init(|| {
        let writer = BlockingWriter(stderr());
        LossyLog::new(writer, QUEUED_LINES, |lines| {
            tracing::warn!(
                lines,
                "lines of this log were dropped: the reader of stderr did not keep up"
            );
        })
    });
}

/// Returns how many lines of the log were dropped since the process began.
pub fn dropped_lines() -> u64 {
    LOG.get().map_or(0, LossyLog::dropped)
}

/// Takes one event of the log, and never waits.
pub struct LogLine;

impl Write for LogLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(log) = LOG.get() {
            log.send(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes what is queued when the process ends, also by a panic.
pub struct FlushAtEnd;

impl Drop for FlushAtEnd {
    fn drop(&mut self) {
        flush_log();
    }
}

fn flush_log() {
    if let Some(log) = LOG.get() {
        log.flush(FLUSH_TIMEOUT);
    }
}

/// Prints a message after everything that was logged before. It is dropped if nobody reads stderr.
pub fn print(text: &str) {
    /// Whether the last message could not be written, so that the next one need not wait as long.
    static IS_STUCK: Mutex<bool> = Mutex::new(false);
    let mut is_stuck = IS_STUCK.lock();
    let Some(file) = stderr() else {
        return;
    };
    if !*is_stuck {
        flush_log();
    }
    let timeout = match (io::stderr().is_terminal(), *is_stuck) {
        (true, _) => None,
        (false, true) => Some(Duration::ZERO),
        (false, false) => Some(MESSAGE_TIMEOUT),
    };
    let written = write_within(&file, format!("{text}\n").as_bytes(), timeout);
    *is_stuck = written.is_err_and(|error| error.kind() == ErrorKind::TimedOut);
}

/// A handle without the lock of [`io::stderr`], which a write that waits would hold.
fn stderr() -> Option<File> {
    io::stderr()
        .as_fd()
        .try_clone_to_owned()
        .ok()
        .map(File::from)
}

/// Writes everything, unless the reader takes nothing for too long. `None` waits for ever.
fn write_within(mut file: &File, bytes: &[u8], timeout: Option<Duration>) -> io::Result<()> {
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    let mut left = bytes;
    while !left.is_empty() {
        let mut ready = [PollFd::new(file, PollFlags::OUT)];
        match poll(&mut ready, timeout.as_ref()) {
            Ok(0) => return Err(ErrorKind::TimedOut.into()),
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => continue,
            Err(error) => return Err(error.into()),
        }
        match file.write(&left[..left.len().min(ATOMIC_WRITE)]) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => left = &left[written..],
            Err(error)
                if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes without a timeout, and without losses where another process has made the shared stderr non-blocking.
struct BlockingWriter(Option<File>);

impl Write for BlockingWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(file) = &self.0 {
            write_within(file, line, None)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A queue of lines and the thread that writes them.
struct LossyLog {
    queue: NonBlocking,
    dropped: ErrorCounter,
    sent: AtomicU64,
    written: Arc<Written>,
    /// Never dropped: it would say on stdout that the thread is stuck.
    _worker: WorkerGuard,
}

/// How many lines the thread has taken out of the queue and written.
#[derive(Default)]
struct Written {
    lines: Mutex<u64>,
    changed: Condvar,
}

impl LossyLog {
    /// `report` hears how many lines were dropped, once the queue is empty again.
    fn new(
        writer: impl Write + Send + 'static,
        queued_lines: usize,
        report: impl Fn(u64) + Send + 'static,
    ) -> Self {
        let (written, counter) = (Arc::new(Written::default()), Arc::new(OnceLock::new()));
        let counted = CountedWriter {
            writer,
            written: Arc::clone(&written),
            dropped: Arc::clone(&counter),
            reported: 0,
            report,
        };
        let (queue, worker) = NonBlockingBuilder::default()
            .lossy(true)
            .buffered_lines_limit(queued_lines)
            .thread_name("log")
            .finish(counted);
        let dropped = queue.error_counter();
        let _ = counter.set(dropped.clone());
        Self {
            queue,
            dropped,
            sent: AtomicU64::new(0),
            written,
            _worker: worker,
        }
    }

    fn send(&self, line: &[u8]) {
        self.sent.fetch_add(1, Relaxed);
        // It never fails: what has no room is counted.
        let _ = self.queue.clone().write_all(line);
    }

    fn dropped(&self) -> u64 {
        self.dropped.dropped_lines() as u64
    }

    /// Waits until everything that was sent is written; false if that takes too long.
    fn flush(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let queued = self.sent.load(Relaxed).saturating_sub(self.dropped());
        let mut lines = self.written.lines.lock();
        while *lines < queued {
            if self
                .written
                .changed
                .wait_until(&mut lines, deadline)
                .timed_out()
            {
                return *lines >= queued;
            }
        }
        true
    }
}

/// Counts lines, each of which comes as one write, whether they can be written or not.
struct CountedWriter<W, R> {
    writer: W,
    written: Arc<Written>,
    dropped: Arc<OnceLock<ErrorCounter>>,
    reported: u64,
    report: R,
}

impl<W: Write, R: Fn(u64)> Write for CountedWriter<W, R> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_all(line).map(|()| line.len())
    }

    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        let written = self.writer.write_all(line);
        *self.written.lines.lock() += 1;
        self.written.changed.notify_all();
        written
    }

    /// Called when the queue is empty.
    fn flush(&mut self) -> io::Result<()> {
        let dropped = self.dropped.get().map_or(0, ErrorCounter::dropped_lines) as u64;
        if dropped > self.reported {
            (self.report)(dropped - self.reported);
            self.reported = dropped;
        }
        self.writer.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::sync::mpsc;

    use super::*;

    /// Writes a line for each permit.
    struct Reader {
        permits: mpsc::Receiver<()>,
        lines: mpsc::Sender<Vec<u8>>,
    }

    impl Write for Reader {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let _ = self.permits.recv();
            let _ = self.lines.send(line.to_vec());
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_reader_that_stops_costs_lines_and_no_time_and_hears_of_them_later() {
        const QUEUE: usize = 4;
        let (permit, permits) = mpsc::channel();
        let (lines, read) = mpsc::channel();
        let (report, reported) = mpsc::channel();
        let log = LossyLog::new(Reader { permits, lines }, QUEUE, move |lines| {
            let _ = report.send(lines);
        });
        for _ in 0..100 {
            log.send(b"line");
        }
        // One may be with the thread that writes.
        let dropped = log.dropped();
        assert!((100 - QUEUE - 1..=100 - QUEUE).contains(&(dropped as usize)));
        assert!(!log.flush(Duration::ZERO));
        for _ in dropped..100 {
            permit.send(()).unwrap();
        }
        assert!(log.flush(Duration::from_secs(60)));
        assert_eq!(read.try_iter().count() as u64, 100 - dropped);
        assert_eq!(reported.recv().unwrap(), dropped);
    }

    #[test]
    fn a_pipe_that_nobody_reads_takes_what_fits_and_then_nothing_more() {
        let (mut reader, writer) = io::pipe().unwrap();
        let file = File::from(std::os::fd::OwnedFd::from(writer));
        write_within(&file, b"read", Some(Duration::from_secs(60))).unwrap();
        let mut read = [0; 4];
        reader.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"read");
        let more_than_fits = vec![b'x'; 4 << 20];
        let error = write_within(&file, &more_than_fits, Some(Duration::ZERO)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        drop(reader);
        let error = write_within(&file, b"x", None).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::BrokenPipe);
    }
}
