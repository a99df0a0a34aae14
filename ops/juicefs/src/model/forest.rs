//! Several files and folders of a volume, each at its own point in time.

use std::collections::HashSet;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_volume::keys::{self, Kind, ROOT_INODE};
use pitr_volume::path::VolumePath;

use super::damaged;
use super::tree::{Node, Tree, Walk};

/// Single files that a walk returns at a time.
const PAGE_FILES: usize = 1024;

/// Files, and folders with their contents. It has each path once: a top replaces what an enclosing top has under its path.
pub struct Forest {
    /// Sorted by time, and then by path.
    tops: Vec<(Ts, Node)>,
    paths: HashSet<Vec<u8>>,
}

/// The paths of the folders above a path, from the nearest to the root.
pub(crate) fn folders_above(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len())
        .rev()
        .filter(move |end| path[*end] == b'/')
        .map(move |end| &path[..end])
}

impl Forest {
    /// The paths must differ.
    pub fn new(mut tops: Vec<(Ts, Node)>) -> Self {
        tops.sort_unstable_by(|a, b| a.1.path.cmp(&b.1.path));
        let time_of = |path: &[u8]| {
            let found = tops.binary_search_by(|(_, node)| node.path.as_bytes().cmp(path));
            found.ok().map(|position| tops[position].0)
        };
        // The walk of an enclosing folder of the same time finds it anyway, but that of the root does not enter the trash.
        let is_needed = |(at, node): &(Ts, Node)| {
            let names = node.path.names();
            let may_be_in_trash = names.first().is_some_and(|name| name.ends_with(b".trash"));
            let enclosing = folders_above(node.path.as_bytes())
                .filter(|folder| !(may_be_in_trash && folder.is_empty()))
                .find_map(time_of);
            enclosing != Some(*at)
        };
        let mut needed = tops.iter().map(is_needed).collect::<Vec<_>>().into_iter();
        tops.retain(|_| needed.next() == Some(true));
        tops.sort_by_key(|(at, _)| *at);
        let paths = tops
            .iter()
            .map(|(_, node)| node.path.as_bytes().to_vec())
            .collect();
        Forest { tops, paths }
    }

    /// The files and folders that are not reached by the walk of another one, oldest first.
    pub fn tops(&self) -> &[(Ts, Node)] {
        &self.tops
    }

    /// Visits the tops and everything below them. The time of `tree` does not matter.
    pub fn walk<'a>(&'a self, tree: &Tree<'a>) -> ForestWalk<'a> {
        ForestWalk {
            forest: self,
            tree: tree.clone(),
            rest: &self.tops,
            open: None,
        }
    }

    /// Whether a path below `top` belongs to another top.
    fn is_replaced(&self, path: &[u8], top: &[u8]) -> bool {
        self.tops.len() > 1
            && std::iter::once(path)
                .chain(folders_above(path))
                .take_while(|path| path.len() > top.len())
                .any(|path| self.paths.contains(path))
    }
}

/// Visits each folder before what its own top has in it.
pub struct ForestWalk<'a> {
    forest: &'a Forest,
    tree: Tree<'a>,
    rest: &'a [(Ts, Node)],
    open: Option<(&'a (Ts, Node), Walk<'a>)>,
}

impl ForestWalk<'_> {
    /// The next nodes, of which there may be none yet, and their point in time; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<(Ts, Vec<Node>)>, Failure> {
        let mut page = self.next_names().await?;
        if let Some((at, nodes)) = &mut page {
            self.tree.at(*at).fill_attributes(nodes).await?;
        }
        Ok(page)
    }

    /// Like [`ForestWalk::next`], but leaves the attributes to [`Tree::fill_attributes`].
    pub(crate) async fn next_names(&mut self) -> Result<Option<(Ts, Vec<Node>)>, Failure> {
        loop {
            if let Some((top, walk)) = &mut self.open
                && let Some(mut nodes) = walk.next_names().await?
            {
                let (forest, path) = (self.forest, top.1.path.as_bytes());
                nodes.retain(|node| !forest.is_replaced(node.path.as_bytes(), path));
                return Ok(Some((top.0, nodes)));
            }
            self.open = None;
            let rest = self.rest;
            let Some(first) = rest.first() else {
                return Ok(None);
            };
            let files: Vec<_> = rest
                .iter()
                .take(PAGE_FILES)
                .take_while(|(at, node)| *at == first.0 && node.kind != Kind::Folder)
                .map(|(_, node)| node.clone())
                .collect();
            self.rest = &rest[files.len().max(1)..];
            if !files.is_empty() {
                return Ok(Some((first.0, files)));
            }
            self.open = Some((first, self.tree.at(first.0).walk(first.1.clone())));
        }
    }
}

impl Tree<'_> {
    /// What had exactly these paths at these times. It reads one level of all paths at once.
    pub async fn find_many(
        &self,
        paths: &[(Ts, VolumePath)],
    ) -> Result<Vec<Option<Node>>, Failure> {
        let names: Vec<_> = paths.iter().map(|(_, path)| path.names()).collect();
        let root = |(_, path): &(Ts, VolumePath)| Node {
            path: path.clone(),
            kind: Kind::Folder,
            inode: ROOT_INODE,
            folder: ROOT_INODE,
            attributes: None,
        };
        let mut nodes: Vec<_> = paths.iter().map(root).map(Some).collect();
        for depth in 0..names.iter().map(Vec::len).max().unwrap_or_default() {
            let (mut positions, mut entries) = (Vec::new(), Vec::new());
            for (position, node) in nodes.iter().enumerate() {
                if let (Some(node), Some(name)) = (node, names[position].get(depth)) {
                    let key = keys::entry_key(&self.volume, node.inode, name);
                    positions.push(position);
                    entries.push((key, paths[position].0));
                }
            }
            let found = self.data.get_many(entries).await?;
            for (position, entry) in positions.into_iter().zip(found) {
                let value = entry.and_then(|entry| entry.value);
                if let (Some(mut node), Some(value)) = (nodes[position].take(), value) {
                    node.folder = node.inode;
                    (node.kind, node.inode) =
                        keys::entry(&value).ok_or_else(|| damaged("an entry", node.folder))?;
                    nodes[position] = Some(node);
                }
            }
        }
        let inodes: Vec<_> = nodes
            .iter()
            .zip(paths)
            .filter_map(|(node, (at, _))| Some((node.as_ref()?.inode, *at)))
            .collect();
        let attributes = self.attributes_at(&inodes).await?;
        for (node, attributes) in nodes.iter_mut().flatten().zip(attributes) {
            node.attributes = attributes;
        }
        Ok(nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn top(at: u64, path: &str) -> (Ts, Node) {
        let node = Node {
            path: VolumePath::parse(path.as_bytes()),
            kind: Kind::Folder,
            inode: 2,
            folder: ROOT_INODE,
            attributes: None,
        };
        (Ts::new(at), node)
    }

    #[test]
    fn a_path_in_a_folder_is_a_top_only_with_another_time() {
        let forest = Forest::new(vec![
            top(2, "/a/b/c"),
            top(2, "/a/x"),
            top(1, "/a/b"),
            top(2, "/a b"),
            top(2, "/a"),
        ]);
        let expected = [
            top(1, "/a/b"),
            top(2, "/a"),
            top(2, "/a b"),
            top(2, "/a/b/c"),
        ];
        assert_eq!(forest.tops(), expected);
        assert!(forest.is_replaced(b"/a/b/d", b"/a"));
        assert!(!forest.is_replaced(b"/a/b/d", b"/a/b"));
        assert!(!forest.is_replaced(b"/a/bb", b"/a"));
        assert!(!forest.is_replaced(b"/a", b"/a"));
        let all = Forest::new(vec![top(1, "/"), top(1, "/a"), top(1, "/.trash/a")]);
        assert_eq!(all.tops(), [top(1, "/"), top(1, "/.trash/a")]);
    }
}
