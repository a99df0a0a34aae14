//! The last lines of the log of this process, for `/log` and bug reports: where the log itself goes is up to the machine.

use std::collections::VecDeque;
use std::io::Write;

use parking_lot::Mutex;

/// Bytes that are kept.
const KEPT: usize = 512 << 10;

static LINES: Mutex<Lines> = Mutex::new(Lines {
    lines: VecDeque::new(),
    bytes: 0,
});

struct Lines {
    lines: VecDeque<String>,
    bytes: usize,
}

impl Lines {
    fn push(&mut self, line: String) {
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.bytes > KEPT {
            let Some(oldest) = self.lines.pop_front() else {
                break;
            };
            self.bytes -= oldest.len();
        }
    }
}

/// All that is kept, oldest first.
pub fn text() -> String {
    LINES.lock().lines.iter().map(String::as_str).collect()
}

/// Takes each event of the log in one write.
pub struct RecentLog;

impl Write for RecentLog {
    fn write(&mut self, event: &[u8]) -> std::io::Result<usize> {
        let line = String::from_utf8_lossy(event).into_owned();
        LINES.lock().push(line);
        Ok(event.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_lines_go_first_and_no_line_is_larger_than_all() {
        let mut lines = Lines {
            lines: VecDeque::new(),
            bytes: 0,
        };
        for number in 0..100_000 {
            lines.push(format!("line {number}\n"));
        }
        assert!(lines.bytes <= KEPT);
        assert_eq!(lines.lines.back().unwrap(), "line 99999\n");
        lines.push("x".repeat(KEPT + 1));
        assert_eq!((lines.lines.len(), lines.bytes), (0, 0));
    }
}
