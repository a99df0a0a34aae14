//! What a name suggests about the program that made it. None of this proves anything, so it only ranks and groups changes.

const TEMPORARY_EXTENSIONS: &str =
    "tmp temp part partial crdownload swp swx swo lock pid o obj d pyc class";
const TEMPORARY_FOLDERS: &str = "tmp temp _temporary build target obj cache .cache __pycache__";
/// Parts of the names of ransom notes.
const NOTE_WORDS: &str = "readme read_me read-me read_this decrypt encrypt ransom recover restore unlock how_to how-to your_files";

fn is_among(word: &[u8], list: &str) -> bool {
    list.split(' ')
        .any(|listed| word.eq_ignore_ascii_case(listed.as_bytes()))
}

/// The parts of a name between its dots, from the last to the first.
fn parts(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    name.rsplit(|byte| *byte == b'.')
}

/// Whether programs give such a name to a file that they delete or rename soon.
pub(super) fn is_temporary(name: &[u8]) -> bool {
    let has_temporary_word = name
        .split(|byte| !byte.is_ascii_alphabetic())
        .any(|word| is_among(word, "tmp temp temporary"));
    let extension = parts(name).next().filter(|_| name.contains(&b'.'));
    has_temporary_word
        || extension.is_some_and(|extension| is_among(extension, TEMPORARY_EXTENSIONS))
        || ["tmp", ".tmp", ".#", "#", "~$", ".~"]
            .iter()
            .any(|prefix| name.starts_with(prefix.as_bytes()))
        || name.ends_with(b"~")
        || is_of_rsync(name)
}

pub(super) fn is_temporary_folder(name: &[u8]) -> bool {
    is_among(name, TEMPORARY_FOLDERS) || is_temporary(name)
}

/// `rsync` receives `NAME` as `.NAME.` and six random characters.
pub(super) fn is_of_rsync(name: &[u8]) -> bool {
    let is_random = |last: &[u8]| last.len() == 6 && last.iter().all(u8::is_ascii_alphanumeric);
    name.starts_with(b".") && name.len() > 8 && parts(name).next().is_some_and(is_random)
}

/// `app.log`, `app.log.1`, `app.log.2.gz` or `app.log-20261122`.
pub(super) fn is_log(name: &[u8]) -> bool {
    let is_extension = |part: &[u8]| part == b"log" || part.starts_with(b"log-");
    name.split(|byte| *byte == b'.').skip(1).any(is_extension)
}

/// Whether a rename is a step of a log rotation.
pub(super) fn is_rotation(old: &[u8], new: &[u8]) -> bool {
    let without_numbers = |name: &[u8]| -> Vec<u8> {
        let is_numbering = |byte: &u8| byte.is_ascii_digit() || matches!(*byte, b'.' | b'-');
        name.iter()
            .filter(|byte| !is_numbering(byte))
            .copied()
            .collect()
    };
    is_log(old) && without_numbers(old) == without_numbers(new)
}

/// What a name adds to another one, such as `.locked`.
pub(super) fn suffix<'a>(original: &[u8], derived: &'a [u8]) -> Option<&'a [u8]> {
    derived
        .strip_prefix(original)
        .filter(|rest| rest.first().is_some_and(|it| !it.is_ascii_alphanumeric()))
}

pub(super) fn is_ransom_note(name: &[u8]) -> bool {
    let lowercase = String::from_utf8_lossy(name).to_lowercase();
    NOTE_WORDS.split(' ').any(|word| lowercase.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_ordinary_work_are_recognized() {
        for name in ["main.o", "a.txt~", "x.tmp.7", "tmp8k2", ".a.txt.Xy12Zq"] {
            assert!(is_temporary(name.as_bytes()), "{name}");
        }
        for name in ["template.html", "d", "photo.locked", ".config"] {
            assert!(!is_temporary(name.as_bytes()), "{name}");
        }
        assert!(is_rotation(b"app.log", b"app.log.1"));
        assert!(is_rotation(b"app.log.1.gz", b"app.log.2.gz"));
        assert!(!is_rotation(b"app.log", b"app.log.locked"));
        assert_eq!(suffix(b"a.txt", b"a.txt.gz"), Some(&b".gz"[..]));
        assert_eq!(suffix(b"file1", b"file10"), None);
    }
}
