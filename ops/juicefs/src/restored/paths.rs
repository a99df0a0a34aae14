//! Finds the paths of a few inodes of a volume in a cluster.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pitr_cluster::kv::KvClient;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_tikv::juicefs::get;
use pitr_volume::keys::{self, Attributes, ROOT_INODE};
use pitr_volume::path::VolumePath;

use super::files::Place;

/// The folder of each inode, and its name there.
type Names = BTreeMap<u64, (u64, Bytes)>;

/// Returns one path for each place. A folder without a name appears as its inode number in brackets.
pub(super) async fn find(
    client: &KvClient,
    volume: &str,
    places: &[Place],
    at: Ts,
) -> Result<Vec<VolumePath>, Failure> {
    let mut names = Names::new();
    let mut visited = BTreeSet::from([ROOT_INODE]);
    let mut level = places.to_vec();
    while !level.is_empty() {
        let mut by_folder = BTreeMap::<u64, BTreeSet<u64>>::new();
        for place in level.drain(..) {
            by_folder
                .entry(place.folder)
                .or_default()
                .insert(place.inode);
        }
        for (folder, mut wanted) in by_folder {
            let (start, end) = keys::entry_range(volume, folder);
            let mut entries = client.scan(start.clone(), end, at);
            while !wanted.is_empty()
                && let Some(page) = entries.next_page().await?
            {
                for (key, value) in page {
                    if let Some((_, inode)) = keys::entry(&value)
                        && wanted.remove(&inode)
                    {
                        names.insert(inode, (folder, key.slice(start.len()..)));
                    }
                }
            }
            if visited.insert(folder) {
                let value = get(client, &keys::attributes_key(volume, folder), at).await?;
                let attributes = value.as_deref().and_then(Attributes::parse);
                level.extend(attributes.map(|attributes| Place {
                    inode: folder,
                    folder: attributes.parent,
                }));
            }
        }
    }
    Ok(places
        .iter()
        .map(|place| path_of(place.inode, &names))
        .collect())
}

fn path_of(mut inode: u64, names: &Names) -> VolumePath {
    let mut upwards = Vec::new();
    // The limit ends a cycle in damaged metadata.
    while inode != ROOT_INODE && upwards.len() <= names.len() {
        let Some((folder, name)) = names.get(&inode) else {
            upwards.push(format!("[{inode}]").into());
            break;
        };
        upwards.push(name.clone());
        inode = *folder;
    }
    let downwards: Vec<_> = upwards.iter().rev().map(|name| &name[..]).collect();
    VolumePath::of_names(&downwards)
}
