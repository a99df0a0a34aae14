//! Names that differ only in their Unicode form. Linux keyboards produce composed characters (NFC), and macOS stores decomposed ones (NFD).

use std::collections::BTreeSet;

use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_volume::keys::{self, Key, Kind};
use pitr_volume::path::{self, VolumePath};
use pitr_volume::ranges::RawRange;

use super::lifetimes::Lifetime;
use super::tree::Tree;

/// The pages of a folder that are searched for names in neither form. Those are too rare to read a huge folder for each path.
const MAX_PAGES_FOR_MIXED_FORMS: usize = 10;

impl<'a> Tree<'a> {
    /// Returns the lifetimes of the names in a folder that are canonically equivalent to `name`.
    pub(super) async fn equivalent_entries(
        &self,
        folder: &Lifetime,
        name: &[u8],
    ) -> Result<Vec<Lifetime>, Failure> {
        if name.is_ascii() {
            return self.entries(folder, &[name]).await;
        }
        let (composed, decomposed) = (path::composed(name), path::decomposed(name));
        let mut forms = BTreeSet::from([name, &composed[..], &decomposed[..]].map(<[u8]>::to_vec));
        // All forms begin alike, up to the letter that has the first accent.
        let ascii = decomposed.iter().take_while(|byte| byte.is_ascii()).count();
        let prefix = &decomposed[..ascii.saturating_sub(1)];
        let range: RawRange = (
            keys::entry_key(&self.volume, folder.inode, prefix).into(),
            keys::entry_key(&self.volume, folder.inode, &[prefix, b"\xFF"].concat()).into(),
        );
        let mut scan = self
            .data
            .scan_written(EncodedRange::of_user_keys(&[range]), folder.until);
        for _ in 0..MAX_PAGES_FOR_MIXED_FORMS {
            let Some(entries) = scan.next().await? else {
                break;
            };
            for entry in &entries {
                if let Some((_, Key::Entry { name, .. })) = Key::of_volume(&entry.key)
                    && path::composed(name) == composed
                {
                    forms.insert(name.to_vec());
                }
            }
        }
        let forms: Vec<_> = forms.iter().map(Vec::as_slice).collect();
        self.entries(folder, &forms).await
    }

    /// Prints the paths that existed from the time of the tree to `until`.
    pub fn speller(&self, until: Ts) -> Speller<'a> {
        Speller {
            tree: self.clone(),
            root: Lifetime::of_root(self.at, until),
            levels: Vec::new(),
        }
    }
}

/// Prints paths so that different ones never look alike; use it for lists of paths. A decomposed name is escaped only if its folder also
/// has the composed one, because escapes would make the names from macOS unreadable in many languages.
pub struct Speller<'a> {
    tree: Tree<'a>,
    root: Lifetime,
    /// The names of the previous path.
    levels: Vec<Level>,
}

struct Level {
    name: Vec<u8>,
    text: String,
    /// The folders that had the path up to this name.
    folders: Vec<Lifetime>,
}

impl Speller<'_> {
    /// Returns the text form of a stored path.
    pub async fn text(&mut self, path: &VolumePath) -> Result<String, Failure> {
        if *path::composed(path.as_bytes()) == *path.as_bytes() {
            return Ok(path.to_string());
        }
        let names = path.names();
        let known = (self.levels.iter().zip(&names))
            .take_while(|(level, name)| level.name == **name)
            .count();
        self.levels.truncate(known);
        for name in &names[known..] {
            let level = self.level(name).await?;
            self.levels.push(level);
        }
        let texts: Vec<_> = self.levels.iter().map(|level| &level.text[..]).collect();
        Ok(format!("/{}", texts.join("/")))
    }

    async fn level(&self, name: &[u8]) -> Result<Level, Failure> {
        let parents = match self.levels.last() {
            Some(level) => &level.folders[..],
            None => std::slice::from_ref(&self.root),
        };
        let (composed, mut entries) = (path::composed(name), Vec::new());
        let mut forms = vec![name, &composed[..]];
        forms.dedup();
        for parent in parents {
            entries.extend(self.tree.entries(parent, &forms).await?);
        }
        let text = if entries.iter().any(|entry| entry.path.name() != name) {
            path::escape_strictly(name)
        } else {
            path::escape(name)
        };
        entries.retain(|entry| entry.kind == Kind::Folder && entry.path.name() == name);
        Ok(Level {
            name: name.to_vec(),
            text,
            folders: entries,
        })
    }
}
